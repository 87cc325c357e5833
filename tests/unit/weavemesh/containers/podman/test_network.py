"""The agent keeps Podman's network and plugin. A script that prints a version stands for Podman."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager

import pytest

from tests.toolkit.waiting import until
from weavemesh.base.errors import UserError
from weavemesh.containers.compose.program import Compose
from weavemesh.containers.podman import installation, network_keeper, queries, query_server, service


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(queries, "is_sandboxed", lambda: False)
    monkeypatch.setattr(installation, "SETTINGS", tmp_path / "containers")
    monkeypatch.setattr(installation, "_VENDOR_SETTINGS", tmp_path / "share")
    monkeypatch.setattr(installation, "PLUGINS", tmp_path / "netavark")
    monkeypatch.setattr(installation, "_major_version", installation._major_version.__wrapped__)
    return tmp_path


@pytest.fixture
def network(root):
    return root / "containers/networks/weavemesh.json"


def install_podman(root, version="5.4.2"):
    (new := root / "new").write_text(f"#!/bin/sh\necho podman version {version}\n")
    new.chmod(0o755)
    new.rename(root / "podman")


@asynccontextmanager
async def running():
    podman = service.PodmanService()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(podman.run())
        await podman.serving()
        yield podman
        task.cancel()


@pytest.fixture(params=[False, True], ids=["by hand", "sandboxed"])
def server(request, root, monkeypatch):
    """The socket on which systemd listens for `query_server`."""
    monkeypatch.setattr(queries, "is_sandboxed", lambda: request.param)
    monkeypatch.setattr(queries, "SOCKET", str(root / "s"))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(queries.SOCKET)
        listener.listen()
        yield listener


async def test_a_pruned_network_returns_without_polling(root, network, server, monkeypatch):
    monkeypatch.setattr(network_keeper, "CHECK_INTERVAL_S", 3600)
    install_podman(root)
    async with asyncio.TaskGroup() as group:
        serving = group.create_task(query_server.serve(server))
        async with running():
            for _ in range(2):
                network.unlink()
                await until(network.exists)
        serving.cancel()
    assert json.loads(network.read_text())["driver"] == "weavemesh"


async def test_podman_gets_the_network_once_it_is_new_enough(root, network, monkeypatch):
    monkeypatch.setattr(network_keeper, "CHECK_INTERVAL_S", 0.01)
    install_podman(root, "4.9.3")
    async with running():
        assert [path.name for path in root.iterdir()] == ["podman"]
        install_podman(root)
        await until(network.exists)
    assert (root / "netavark/weavemesh").exists()


async def test_another_network_of_that_name_is_kept_and_reported(root, network, monkeypatch):
    monkeypatch.setattr(network_keeper, "CHECK_INTERVAL_S", 0.01)
    install_podman(root)
    network.parent.mkdir(parents=True)
    network.write_text('{"driver": "bridge"}')
    async with running() as podman:
        (problem,) = await podman.problems()
        assert problem.code == "podman-network-failed" and "`podman network rm weavemesh`" in problem.remedy
        assert "bridge" in network.read_text()
        network.unlink()
        await until(lambda: podman._problem is None)
    assert json.loads(network.read_text())["driver"] == "weavemesh"


def test_the_network_is_where_the_last_of_podmans_settings_says(root):
    install_podman(root)
    for name in ("containers.conf", "containers.conf.d/last.conf"):
        (path := root / "containers" / name).parent.mkdir()
        path.write_text(f'[network]\nnetwork_config_dir = "{root / path.stem}"')
    assert installation.set_up() == root / "last/weavemesh.json"


def test_nothing_stays_if_podman_was_uninstalled_first(root):
    install_podman(root)
    installation.set_up()
    (root / "podman").unlink()
    installation.remove(disconnects=True)
    assert not list(root.rglob("*weavemesh*"))


def test_compose_does_not_advise_dockers_plugin(monkeypatch):
    monkeypatch.setattr("shutil.which", lambda name, **_: name == "podman")
    monkeypatch.setattr("weavemesh.containers.docker.daemon.process_id", lambda: None)
    with pytest.raises(UserError, match="only Podman"):
        Compose(env_files=())
