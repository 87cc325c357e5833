"""Tests the order of the steps of `weavemesh kubernetes uninstall`."""

import fcntl

import pytest

from weavemesh.api.agent_process import LOCK_NAME
from weavemesh.cli.kubernetes import uninstall
from weavemesh.cli.main import main
from weavemesh.containers.cni import installation

FOLDERS = ("--run-dir", "--state-dir", "--bin-dir", "--conf-dir")


def test_the_executables_stay_while_there_are_pods(tmp_path, monkeypatch, capsys):
    (tmp_path / "plugin").write_bytes(b"WMC1")
    (tmp_path / "10-weavemesh.conflist").write_text('{"plugins": [{"type": "weavemesh"}]}')
    monkeypatch.setattr(installation, "EXECUTABLES", (tmp_path / "plugin",))
    monkeypatch.setattr(installation, "CONFIGURATIONS", (tmp_path / "10-weavemesh.conflist",))
    binary, config = tmp_path / "bin" / "weavemesh", tmp_path / "conf" / "10-weavemesh.conflist"
    retired = config.with_name(installation.RETIRED)
    installation.install_executables(binary.parent)
    chain, _ = installation.chained_plugins(binary.parent)
    installation.install_configuration(config.parent, force=True, chain=chain)
    pods = [["shop/db", "shop/web"], ["shop/db", "shop/web"], ["shop/db"]]

    async def pods_left():
        # At this point, runtimes prefer another network for new pods but can still delete the existing ones.
        assert not config.exists() and retired.read_text() and binary.exists()
        return pods.pop(0) if pods else []

    def remove_from_host(_):
        assert not pods and binary.exists() and not retired.exists()
        return ["removed the tunnel device wm0"]

    monkeypatch.setattr(uninstall, "names_of_pods_left", pods_left)
    monkeypatch.setattr(uninstall, "remove_from_host", remove_from_host)
    monkeypatch.setattr(uninstall, "POD_POLL_S", 0.01)
    monkeypatch.setattr(installation, "RESULTS", tmp_path / "results")
    (tmp_path / "results").mkdir()
    (tmp_path / "results" / "weavemesh-1-eth0").write_text('{"networkName": "weavemesh"}')
    places = [str(tmp_path / name) for name in ("run", "state", "bin", "conf")]
    words = [word for pair in zip(FOLDERS, places, strict=True) for word in pair]
    assert main(["kubernetes", "uninstall", *words]) == 0
    assert not binary.exists() and not list((tmp_path / "results").iterdir())
    printed = capsys.readouterr()
    assert printed.out.splitlines()[-1] == "weavemesh is removed from this node"
    assert printed.err.splitlines() == [
        "waiting for 2 pods of this node to be deleted: shop/db, shop/web",
        uninstall.STALLED_ROLLOUT,
        "waiting for 1 pod of this node to be deleted: shop/db",
        uninstall.STALLED_ROLLOUT,
    ]


def test_nothing_is_removed_while_an_agent_runs_in_another_container(tmp_path, monkeypatch, capsys):
    config = tmp_path / "10-weavemesh.conflist"
    config.write_text("{}")

    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(uninstall.time, "sleep", interrupt)
    monkeypatch.setattr(uninstall, "remove_from_host", pytest.fail)
    with (tmp_path / LOCK_NAME).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert main(["kubernetes", "uninstall", *(f"{option}={tmp_path}" for option in FOLDERS)]) != 0
    assert config.exists()
    assert uninstall.AGENT_REMEDY in capsys.readouterr().err
