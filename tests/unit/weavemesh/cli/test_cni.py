"""Tests `weavemesh cni install` and `weavemesh cni uninstall`."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from weavemesh.cli.main import main
from weavemesh.containers.cni import installation

FIRST, SECOND = b"#!/bin/sh\n# WMC1\nexec sleep 60\n", b"#!/bin/sh\n# WMC1, another\n"


@pytest.fixture(autouse=True)
def _no_files_of_this_machine(tmp_path, monkeypatch):
    monkeypatch.setattr(installation, "FOLDERS_FILE", tmp_path / "folders")
    monkeypatch.setattr(installation, "USUAL_FOLDERS", ())
    monkeypatch.setattr(installation, "RESULTS", tmp_path / "results")


@pytest.fixture
def package(tmp_path, monkeypatch):
    (tmp_path / "plugin").write_bytes(FIRST)
    (tmp_path / "10-weavemesh.conflist").write_text('{"plugins": []}')
    monkeypatch.setattr(installation, "EXECUTABLES", (tmp_path / "nowhere", tmp_path / "plugin"))
    monkeypatch.setattr(installation, "CONFIGURATIONS", (tmp_path / "10-weavemesh.conflist",))
    return tmp_path


def run(action, folder, *more):
    return main(["cni", action, "--bin-dir", str(folder / "bin"), "--conf-dir", str(folder / "conf"), *more])


def listing(folder):
    return sorted(os.listdir(folder))


def test_install_writes_executables_and_configuration(package, capsys):
    before = os.umask(0o077)
    try:
        assert run("install", package) == 0
    finally:
        os.umask(before)
    binaries, config = package / "bin", package / "conf" / "10-weavemesh.conflist"
    assert listing(binaries) == ["loopback", "weavemesh", "weavemesh-ipam"]
    for name in listing(binaries):
        assert (binaries / name).read_bytes() == FIRST and not (binaries / name).is_symlink()
        assert (binaries / name).stat().st_mode & 0o777 == 0o755
    assert (json.loads(config.read_text()), config.stat().st_mode & 0o777) == ({"plugins": []}, 0o644)
    assert capsys.readouterr().out.splitlines() == [
        f"installed {binaries / 'weavemesh'}",
        f"installed {binaries / 'weavemesh-ipam'}",
        f"installed {binaries / 'loopback'}",
        f"installed {config}",
    ]


def test_installing_twice_changes_nothing(package, capsys):
    run("install", package)
    before = [(path.stat().st_ino, path.stat().st_mtime_ns) for path in sorted(package.rglob("*"))]
    capsys.readouterr()
    assert run("install", package) == 0
    assert all(line.endswith(" is up to date") for line in capsys.readouterr().out.splitlines())
    assert [(path.stat().st_ino, path.stat().st_mtime_ns) for path in sorted(package.rglob("*"))] == before


def test_install_replaces_a_running_executable_and_keeps_a_changed_configuration(package):
    run("install", package)
    running = subprocess.Popen([package / "bin" / "weavemesh"])
    try:
        (package / "plugin").write_bytes(SECOND)
        (package / "conf" / "10-weavemesh.conflist").write_text("mine")
        assert run("install", package) == 0
    finally:
        running.kill()
        running.wait()
    assert (package / "bin" / "weavemesh").read_bytes() == SECOND
    assert (package / "conf" / "10-weavemesh.conflist").read_text() == "mine"
    assert run("install", package, "--force") == 0
    assert json.loads((package / "conf" / "10-weavemesh.conflist").read_text()) == {"plugins": []}


def test_install_names_configurations_that_runtimes_prefer(package, capsys):
    (package / "conf").mkdir()
    for name in ("05-other.conflist", "87-podman.conflist", "README"):
        (package / "conf" / name).touch()
    assert run("install", package) == 0
    assert "05-other.conflist, which runtimes use instead" in capsys.readouterr().out


def test_uninstall_removes_only_files_of_weavemesh(package, capsys):
    run("install", package)
    (package / "bin" / "bridge").write_bytes(b"theirs")
    (package / "bin" / "weavemesh-ipam").write_bytes(b"somebody else's")
    (package / "conf" / "87-podman.conflist").touch()
    capsys.readouterr()
    assert run("uninstall", package) == 0
    printed = capsys.readouterr().out.splitlines()
    assert printed[0] == f"removed {package / 'conf' / '10-weavemesh.conflist'}", "the configuration is removed first"
    assert listing(package / "bin") == ["bridge", "loopback", "weavemesh-ipam"], "the other network may need loopback"
    assert listing(package / "conf") == ["87-podman.conflist"]
    assert run("uninstall", package) == 0


def test_uninstall_refuses_a_changed_configuration(package, capsys):
    run("install", package)
    (package / "conf" / "10-weavemesh.conflist").write_text("mine")
    assert run("uninstall", package) == 1
    assert "was changed" in capsys.readouterr().err
    assert listing(package / "bin") == ["loopback", "weavemesh", "weavemesh-ipam"]
    assert run("uninstall", package, "--force") == 0


def test_install_removes_old_temporary_files(package):
    (package / "conf").mkdir()
    old, new = package / "conf" / ".weavemesh-new-00", package / "conf" / ".weavemesh-new-11"
    old.touch()
    new.touch()
    os.utime(old, (0, 0))
    assert run("install", package) == 0
    assert listing(package / "conf") == [".weavemesh-new-11", "10-weavemesh.conflist"]


def test_a_missing_executable_is_built_once_there_is_a_compiler(package, capsys, monkeypatch):
    (package / "plugin").unlink()
    with monkeypatch.context() as patch:
        (package / "path").mkdir()
        for program in ("sh", "mkdir", "rm"):
            (package / "path" / program).symlink_to(f"/bin/{program}")
        patch.setenv("PATH", str(package / "path"))
        assert run("install", package) == 1
    assert "`apt-get install gcc libc6-dev`" in capsys.readouterr().err
    assert listing(package / "bin") == []
    assert not (package / "conf").exists()

    assert run("install", package) == 0
    assert listing(package / "bin") == ["loopback", "weavemesh", "weavemesh-ipam"]
    answer = subprocess.check_output(package / "bin" / "weavemesh", env={"CNI_COMMAND": "VERSION"})
    assert "0.4.0" in json.loads(answer)["supportedVersions"]


def test_the_plugin_is_removed_from_all_folders_and_users_lose_no_file(package):
    first, second = package / "first", package / "second"
    for folder in (first, second):
        assert run("install", folder) == 0
    (second / "conf" / "10-weavemesh.conflist").write_text('{"mine": 1}')
    (second / "conf" / "blue.conflist").write_text('{"ipam": {"type": "weavemesh-ipam"}}')
    (second / "conf" / "podman.conflist").write_text('{"type": "bridge"}')
    sentences = installation.remove_everywhere()
    assert listing(first / "conf") == []
    assert listing(first / "bin") == listing(second / "bin") == ["loopback"]
    assert listing(second / "conf") == ["10-weavemesh.conflist.disabled", "blue.conflist", "podman.conflist"]
    assert [sentence.partition(",")[0] for sentence in sentences if sentence.startswith("kept")] == [
        f"kept {second}/conf/blue.conflist",
        f"kept {first}/bin/loopback",
        f"kept {second}/bin/loopback",
    ]
    assert installation.remove_everywhere() == []


def test_the_magic_bytes_are_those_of_the_source():
    source = Path(installation.__file__).with_name("shim.c")
    assert installation.MAGIC.decode() in source.read_text()


def test_only_cached_results_of_our_network_are_removed(tmp_path):
    results = {
        "weavemesh-1-eth0": '{"kind": "cniCacheV1", "networkName": "weavemesh"}',
        "weavemesh-2-eth0": '{"kind": "cniCacheV1", "networkName": "weavemesh"}',
        "weavemesh-blue-1-eth0": '{"kind": "cniCacheV1", "networkName": "weavemesh-blue"}',
        "weavemesh-broken": "{",
        "weavemesh-list": "[]",
        "bridge-1-eth0": '{"kind": "cniCacheV1", "networkName": "bridge"}',
    }
    for name, text in results.items():
        (tmp_path / name).write_text(text)
    assert installation.remove_results(tmp_path) == [f"removed 2 cached results of deleted pods from {tmp_path}"]
    assert listing(tmp_path) == ["bridge-1-eth0", "weavemesh-blue-1-eth0", "weavemesh-broken", "weavemesh-list"]
    assert installation.remove_results(tmp_path) == [] == installation.remove_results(tmp_path / "missing")


OURS = {"type": "weavemesh"}
PORTMAP = {"type": "portmap", "capabilities": {"portMappings": True}}
PUBLISHING = {**PORTMAP, **OURS}
BANDWIDTH = {"type": "bandwidth", "capabilities": {"bandwidth": True}}
PLAIN = {"cniVersion": "0.4.0", "name": "weavemesh", "plugins": [PUBLISHING]}
NEWER = {**PLAIN, "cniVersion": "1.0.0", "cniVersions": ["0.3.1", "0.4.0", "1.0.0", "1.1.0"]}


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """Run `cni install` with a fake executable, and return the path of the installed configuration."""
    (tmp_path / "plugin").write_bytes(FIRST)
    monkeypatch.setattr(installation, "EXECUTABLES", (tmp_path / "plugin",))
    assert run("install", tmp_path) == 0
    return tmp_path / "conf" / "10-weavemesh.conflist"


def test_the_list_has_one_old_version_and_follows_the_plugins_of_the_host(installed, tmp_path, capsys):
    assert json.loads(installed.read_text()) == PLAIN
    for name in ("portmap", "bandwidth"):
        (tmp_path / "bin" / name).touch()
    run("install", tmp_path)
    assert json.loads(installed.read_text()) == {**PLAIN, "disableCheck": True, "plugins": [OURS, PORTMAP, BANDWIDTH]}
    (tmp_path / "bin" / "portmap").unlink()
    capsys.readouterr()
    run("install", tmp_path)
    assert json.loads(installed.read_text())["plugins"] == [PUBLISHING, BANDWIDTH]
    assert not capsys.readouterr().err
    assert run("uninstall", tmp_path) == 0


def test_a_list_of_an_earlier_release_without_portmap_gets_ports(installed, tmp_path):
    installed.write_text(json.dumps({**PLAIN, "plugins": [OURS]}))
    run("install", tmp_path)
    assert json.loads(installed.read_text()) == PLAIN


def test_a_list_with_a_newer_version_is_kept_with_advice_until_it_is_forced(installed, tmp_path, capsys):
    changed = json.dumps({**NEWER, "plugins": [OURS, PORTMAP]})
    installed.write_text(changed)
    run("install", tmp_path)
    assert installed.read_text() == changed
    assert 'set "cniVersion" to "0.4.0"' in capsys.readouterr().out
    run("install", tmp_path, "--force")
    assert json.loads(installed.read_text()) == PLAIN


def test_loopback_is_provided_and_updated_unless_the_node_has_its_own(package):
    loopback = package / "bin" / "loopback"
    for content in (FIRST, SECOND):
        (package / "plugin").write_bytes(content)
        installation.install_executables(loopback.parent)
        installation.install_loopback(loopback.parent)
        assert loopback.read_bytes() == content and os.access(loopback, os.X_OK)
    loopback.write_bytes(b"the standard plugin")
    assert installation.install_loopback(loopback.parent) == [] and loopback.read_bytes() == b"the standard plugin"
    loopback.unlink()
    loopback.symlink_to("/only/on/the/host")
    assert installation.install_loopback(loopback.parent) == [] and loopback.is_symlink()


@pytest.mark.parametrize("remove", [lambda path: run("uninstall", path), lambda _: installation.remove_everywhere()])
def test_only_our_own_loopback_is_removed_with_the_last_network(package, remove):
    run("install", package)
    remove(package)
    assert listing(package / "bin") == []
    (package / "bin" / "loopback").write_bytes(b"the standard plugin")
    run("install", package)
    remove(package)
    assert (package / "bin" / "loopback").read_bytes() == b"the standard plugin"


def test_in_a_container_a_link_to_a_standard_plugin_counts(package):
    (package / "portmap").symlink_to("/only/on/the/host")
    assert installation.chained_plugins(package)[0] == []
    assert installation.chained_plugins(package, in_container=True)[0] == [PORTMAP]
