"""The guard that a release has stored protects a boot under this one."""

import pytest

from tests.released import state
from tests.released.record import FOLDER
from tests.toolkit.lab import BIN
from tests.toolkit.leaks import COUNTING, leaves

pytestmark = [pytest.mark.root, pytest.mark.slow]

PROTECTED = ("10.48.200.9", "198.51.100.9")


def releases_with(name):
    return {path.parents[2].name for path in FOLDER.glob(f"*/state/one/{name}")}


def assert_loader_protects(host):
    host.ip("route", "replace", "default", "via", "192.0.2.2")
    host.nft(COUNTING)
    assert all(leaves(host, address) for address in PROTECTED)
    host.run(str(BIN / "weavemesh-guard"), "load")
    assert not any(leaves(host, address) for address in PROTECTED)
    assert leaves(host, "203.0.113.9")


@pytest.mark.parametrize("release", sorted(releases_with("guard.boot")))
def test_the_loader_reads_the_file_of_a_release(lab, release):
    one, _ = state.hosts(lab)
    state.restore(FOLDER / release / "state", one)
    assert_loader_protects(one)


@pytest.mark.parametrize("release", sorted(releases_with("guard") - releases_with("guard.boot")))
def test_the_first_start_stores_the_file_that_a_release_lacks(lab, release):
    one, _ = state.start(lab, FOLDER / release / "state")
    one.weavemesh("down")
    one.run("rm", "-r", "/run/weavemesh")
    assert_loader_protects(one)
