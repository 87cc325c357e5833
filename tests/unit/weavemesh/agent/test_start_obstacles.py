"""`status` reports a state file that the agent may not read if, and only if, that stops the next start."""

from types import SimpleNamespace

import pytest

from weavemesh.agent.start_obstacles import StartObstacles
from weavemesh.base.state_directory import seal

NEEDED = (
    *("admin.trust", "cluster-nodes", "delegated", "devices", "epoch", "invitations", "invited-options", "ipv6-range"),
    *("kubernetes", "last-options.json", "mirrors", "names", "nodes", "policies", "revision", "ring", "routes"),
    *("signed-routes", "state-folder", "wait-for-ring", "wireguard.key"),
)
DISPENSABLE = (
    *("answered", "groups", "guard", "guard.boot", "machine", "mesh", "outside-resolvers", "relay", "resolvers"),
    *("rotation", "stored-options"),
)


def store(path, *, mode):
    path.write_bytes(seal(b"content"))
    path.chmod(mode)


async def obstacles(directory):
    host = SimpleNamespace(
        config=SimpleNamespace(node="node1"),
        identity=SimpleNamespace(check_stored=lambda _: None),
        folder=SimpleNamespace(path=directory),
        mesh=SimpleNamespace(own=SimpleNamespace(datapath="kernel")),
    )
    return [(problem.code, problem.subject) for problem in await StartObstacles(host).problems()]


@pytest.mark.parametrize("name", [*NEEDED, "of-a-later-release"])
async def test_a_needed_file_that_others_can_read_is_reported(tmp_path, name):
    store(tmp_path / name, mode=0o644)
    store(tmp_path / f"{name}.copy", mode=0o600)
    assert await obstacles(tmp_path) == [("next-start-fails", str(tmp_path / name))]


@pytest.mark.parametrize("name", DISPENSABLE)
async def test_a_file_without_which_the_agent_starts_is_not_reported(tmp_path, name):
    store(tmp_path / name, mode=0o644)
    store(tmp_path / f"{name}.copy", mode=0o600)
    assert await obstacles(tmp_path) == []


async def test_a_file_without_a_copy_is_reported_only_if_an_earlier_release_wrote_it_so(tmp_path):
    store(tmp_path / "ring", mode=0o644)
    store(tmp_path / "notes.txt", mode=0o644)
    assert await obstacles(tmp_path) == [("next-start-fails", str(tmp_path / "ring"))]


async def test_a_damaged_file_is_neither_reported_nor_moved(tmp_path):
    (tmp_path / "ring").touch(mode=0o600)
    assert await obstacles(tmp_path) == []
    assert [path.name for path in tmp_path.iterdir()] == ["ring"]
