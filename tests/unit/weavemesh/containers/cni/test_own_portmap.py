"""The image's `portmap` is installed only where a node has none, and nobody else's is replaced or removed."""

import pytest

from weavemesh.containers.cni import installation

OURS = b"2" + installation.PORTMAP_MAGIC


@pytest.fixture
def path(tmp_path, monkeypatch):
    """Where the node's plugin belongs."""
    monkeypatch.setattr(installation, "PORTMAP", tmp_path / "portmap")
    installation.PORTMAP.write_bytes(OURS)
    (tmp_path / "bin").mkdir()
    return tmp_path / "bin" / "portmap"


def is_chained(path):
    return "portmap" not in installation.chained_plugins(path.parent, in_container=True)[1]


def remove(path):
    return installation.remove_portmap(path.parent, conf_dir=path.parent.with_name("conf"))


def test_it_is_installed_updated_and_removed(path):
    assert is_chained(path)
    assert installation.install_portmap(path.parent) == [f"installed {path}"]
    path.write_bytes(b"1" + installation.PORTMAP_MAGIC)
    assert installation.install_portmap(path.parent) == [f"replaced {path}"]
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (OURS, 0o755)
    assert remove(path) == [f"removed {path}"]
    assert not path.exists()


@pytest.mark.parametrize(
    ("create", "can_run"),
    [
        pytest.param(lambda path: path.write_bytes(b"theirs, with " + installation.MAGIC), True, id="file"),
        pytest.param(lambda path: path.symlink_to("/only/on/the/host"), True, id="dangling link"),
        pytest.param(lambda path: path.symlink_to(installation.PORTMAP), True, id="link to ours"),
        pytest.param(lambda path: path.mkdir(), False, id="directory"),
    ],
)
def test_what_others_have_put_there_stays(path, create, can_run):
    create(path)
    inode = path.lstat().st_ino
    assert installation.install_portmap(path.parent) == remove(path) == []
    assert path.lstat().st_ino == inode
    assert is_chained(path) == can_run


def test_outside_the_image_nothing_is_installed_or_chained(path):
    installation.PORTMAP.unlink()
    assert installation.install_portmap(path.parent) == []
    assert not is_chained(path)


def test_it_stays_only_for_a_next_network_that_uses_it(path, tmp_path):
    installation.install_portmap(path.parent)
    config = tmp_path / "conf" / "10-next.conflist"
    config.parent.mkdir()
    config.write_text('{"plugins": [{"type": "bridge"}, {"type": "portmap"}]}')
    assert remove(path) == [f"kept {path}, which {config} uses"]
    config.write_text('{"plugins": [{"type": "bridge"}]}')
    assert remove(path) == [f"removed {path}"]


def test_its_report_of_skipped_ports_ends_when_another_portmap_replaces_it(path, tmp_path):
    installation.install_portmap(path.parent)
    assert not installation.skips_host_ports(path.parent, run_dir=tmp_path)
    (tmp_path / installation.PORTMAP_SKIPPED).touch()
    assert installation.skips_host_ports(path.parent, run_dir=tmp_path)
    path.write_bytes(b"theirs")
    assert not installation.skips_host_ports(path.parent, run_dir=tmp_path)
