"""Guests use the kernel that the user names, or else the one that was built before."""

import gzip
import stat

import pytest

from tests.toolkit.vm.kernel import CACHE_VARIABLE, KERNEL_VARIABLE, KernelMissing, cache_folder, find_kernel


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv(CACHE_VARIABLE, str(tmp_path / "cache"))
    monkeypatch.delenv(KERNEL_VARIABLE, raising=False)
    return tmp_path / "cache"


def test_without_a_built_kernel_none_is_found():
    assert find_kernel() is None


def test_a_named_kernel_that_does_not_exist_is_refused(monkeypatch):
    monkeypatch.setenv(KERNEL_VARIABLE, "/nowhere")
    with pytest.raises(KernelMissing, match=f"{KERNEL_VARIABLE} names /nowhere"):
        find_kernel()


def test_a_compressed_kernel_is_unpacked_once(tmp_path, monkeypatch):
    packed = tmp_path / "linux.gz"
    packed.write_bytes(gzip.compress(b"a program"))
    monkeypatch.setenv(KERNEL_VARIABLE, str(packed))
    first, again = find_kernel(), find_kernel()
    assert first == again and first is not None
    assert first.program.read_bytes() == b"a program"
    assert first.program.stat().st_mode & stat.S_IXUSR
    assert first.program.parent == cache_folder()


def test_the_shim_is_built_once(tmp_path, monkeypatch):
    (tmp_path / "linux").write_text("")
    monkeypatch.setenv(KERNEL_VARIABLE, str(tmp_path / "linux"))
    first = find_kernel()
    assert first is not None and first.shim.exists()
    built_at = first.shim.stat().st_mtime_ns
    assert find_kernel() == first and first.shim.stat().st_mtime_ns == built_at
