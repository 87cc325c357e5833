"""A node's agent replaces only its own entries in the CNI configuration."""

import json
from pathlib import Path

import pytest

from weavemesh.cli.kubernetes import agent
from weavemesh.cli.main import main
from weavemesh.containers.cni import installation

OURS = {"type": "weavemesh"}
PORTMAP = {"type": "portmap", "capabilities": {"portMappings": True}}
PUBLISHING = {**PORTMAP, **OURS}
OTHER_PUBLISHER = {**PORTMAP, "type": "hostports"}
BANDWIDTH = {"type": "bandwidth", "capabilities": {"bandwidth": True}}
ISTIO = {"name": "istio-cni", "type": "istio-cni", "exclude_namespaces": ["kube-system"]}
TUNING = {"type": "tuning", "sysctl": {"net.core.somaxconn": "500"}}
HEAD = {"cniVersion": "0.4.0", "name": "weavemesh"}
FIRST_RELEASE = {**HEAD, "cniVersion": "1.0.0", "cniVersions": ["0.3.1", "0.4.0", "1.0.0", "1.1.0"]}
RECORDED = sorted(Path(__file__).parents[4].glob("released/*/configured-host/cni/10-weavemesh.conflist"))


@pytest.fixture
def config(tmp_path):
    return tmp_path / "10-weavemesh.conflist"


def start(config, *chain):
    installation.update_configuration(config.parent, chain=chain)
    return json.loads(config.read_text())


@pytest.mark.parametrize(
    ("before", "chain", "after"),
    [
        ([OURS, ISTIO], [], [PUBLISHING, ISTIO]),
        ([PUBLISHING], [PORTMAP], [OURS, PORTMAP]),
        ([PUBLISHING, OTHER_PUBLISHER], [], [OURS, OTHER_PUBLISHER]),
        ([OURS, {"type": "portmap"}], [], [OURS, {"type": "portmap"}]),
        ([OURS, PORTMAP | {"snat": False}], [], [OURS, PORTMAP | {"snat": False}]),
        ([OURS, ISTIO], [PORTMAP, BANDWIDTH], [OURS, PORTMAP, BANDWIDTH, ISTIO]),
        ([OURS, BANDWIDTH, ISTIO], [PORTMAP, BANDWIDTH], [OURS, PORTMAP, BANDWIDTH, ISTIO]),
        ([OURS, PORTMAP, BANDWIDTH, ISTIO], [BANDWIDTH], [PUBLISHING, BANDWIDTH, ISTIO]),
        ([OURS, TUNING, PORTMAP, ISTIO], [PORTMAP, BANDWIDTH], [OURS, TUNING, PORTMAP, BANDWIDTH, ISTIO]),
        ([TUNING, OURS], [PORTMAP], [TUNING, OURS, PORTMAP]),
        ([OURS, PORTMAP | {"snat": False}], [PORTMAP], [OURS, PORTMAP | {"snat": False}]),
        ([OURS | {"defaultRoute": False}, ISTIO], [], [PUBLISHING, ISTIO]),
        ([OURS, None, {}, ISTIO], [], [PUBLISHING, ISTIO]),
    ],
)
def test_other_plugins_keep_their_settings_and_their_order(config, before, chain, after):
    config.write_text(json.dumps({**HEAD, "plugins": before}))
    assert ("portmap" in installation.missing_plugins(config.parent, chain=chain)) == (PUBLISHING in after)
    assert start(config, *chain)["plugins"] == after
    assert start(config, *chain)["plugins"] == after


@pytest.mark.parametrize(
    "released",
    [
        {**FIRST_RELEASE, "plugins": [OURS]},
        {**FIRST_RELEASE, "plugins": [OURS, PORTMAP, BANDWIDTH]},
        {**HEAD, "plugins": [OURS]},
        *(json.loads(path.read_text()) for path in RECORDED),
    ],
)
def test_the_file_of_an_earlier_release_is_upgraded(config, released):
    config.write_text(json.dumps({**released, "disableGC": True, "plugins": [*released["plugins"], ISTIO]}))
    expected = {**HEAD, "disableCheck": True, "disableGC": True, "plugins": [OURS, PORTMAP, ISTIO]}
    assert start(config, PORTMAP) == expected


def test_the_command_of_the_daemonset_keeps_other_plugins(config, tmp_path, monkeypatch):
    config.write_text(json.dumps({**FIRST_RELEASE, "plugins": [OURS, ISTIO]}))
    monkeypatch.setattr(agent, "run_on_node", lambda *_, installer, **__: installer.configuration())
    directories = [f"--{name}-dir={tmp_path / name}" for name in ("run", "state", "bin")]
    assert main(["kubernetes", "agent", f"--conf-dir={config.parent}", *directories]) == 0
    assert json.loads(config.read_text()) == {**HEAD, "plugins": [PUBLISHING, ISTIO]}


def test_a_file_that_needs_no_change_is_not_written(config):
    config.write_text(json.dumps({"plugins": [PUBLISHING, ISTIO], **HEAD}))
    config.chmod(0o600)
    before = config.stat()
    start(config)
    assert (config.stat().st_ino, config.stat().st_mtime_ns) == (before.st_ino, before.st_mtime_ns)


def test_other_plugins_and_the_mode_outlast_an_abandoned_uninstall(config):
    config.write_text(json.dumps({**HEAD, "plugins": [OURS, ISTIO]}))
    config.chmod(0o600)
    installation.retire_configuration(config.parent)
    assert start(config, PORTMAP)["plugins"] == [OURS, PORTMAP, ISTIO]
    assert [*config.parent.iterdir()] == [config]
    assert config.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("content", [b"", b"\xff", b'{"plugins": [', b"[]", b'{"plugins": 7}', b'{"plugins": []}'])
def test_a_damaged_file_is_replaced_and_named(config, content):
    config.write_bytes(content)
    assert f"{config} is damaged" in installation.update_configuration(config.parent, chain=[])[0]
    assert json.loads(config.read_text()) == {**HEAD, "plugins": [PUBLISHING]}


def test_a_new_node_gets_a_file_that_uninstall_recognizes(config):
    assert installation.update_configuration(config.parent, chain=[PORTMAP]) == [f"installed {config}"]
    assert installation.remove_configuration(config.parent, force=False) == [f"removed {config}"]
