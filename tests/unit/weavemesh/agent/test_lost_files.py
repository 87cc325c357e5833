"""What the agent does about state files that are lost, that it cannot read, or that a later release has written."""

from unittest.mock import AsyncMock, Mock

import pytest

from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.agent import startup
from weavemesh.agent.lost_files import LostFiles
from weavemesh.base import state_files
from weavemesh.base.errors import NewerState
from weavemesh.base.state_directory import StateDirectory, seal
from weavemesh.credentials.accepted_secrets import NEXT, beside, drop_leftover
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.connectivity.liveness.answered_peers import read_answered
from weavemesh.mesh.control.outside_resolvers import OutsideResolvers
from weavemesh.mesh.peers.machine import Machine
from weavemesh.policy.domains.address_file import AddressFile
from weavemesh.policy.domains.former_resolvers import FormerResolvers
from weavemesh.policy.enforce import kernel_table
from weavemesh.policy.sources import MESH_FILE

REPORTED = {"delegated", "devices", "invited-options", "mirrors", "names", "routes"}


def store(path, content, *, mode=0o600):
    path.write_bytes(content)
    path.chmod(mode)


async def reported_losses(agent):
    problems = await agent.services["LostFiles"].problems()
    return {problem.subject: problem for problem in problems if problem.code == "state-lost"}


async def test_a_loss_that_needs_the_operator_is_reported_until_the_damaged_file_is_removed(tmp_path):
    for file in state_files.ALL:
        store(tmp_path / f"{file.name}.lost", b"")
    async with running_agent(tmp_path) as agent:
        losses = await reported_losses(agent)
        assert losses.keys() >= REPORTED
        assert losses.keys().isdisjoint({"answered", "epoch", "mesh", "policies", "ring", "wireguard.key"})
        assert losses["devices"].remedy == f"repeat `weavemesh device add`, and then remove {tmp_path}/devices.lost"
        (tmp_path / "devices.lost").unlink()
        assert (await reported_losses(agent)).keys() == losses.keys() - {"devices"}


async def test_a_damaged_file_is_a_loss_only_without_a_copy(tmp_path):
    store(tmp_path / "mirrors", b"damaged")
    store(tmp_path / "routes", b"damaged")
    store(tmp_path / "routes.copy", seal(b"{}"))
    async with running_agent(tmp_path) as agent:
        assert (await reported_losses(agent)).keys() == {"mirrors"}


@pytest.mark.parametrize(
    ("host", "evidence", "is_closed"),
    [
        ("plain", "table", True),
        ("plain", "file", True),
        ("node", "table", False),
        ("node", "file", False),
        ("with a mesh file", "table", False),
        ("with a mesh file", "file", True),
        ("with an admin key", "table", False),
        ("with an admin key", "file", True),
    ],
)
async def test_policies_count_as_lost_unless_they_come_from_elsewhere(tmp_path, monkeypatch, host, evidence, is_closed):
    monkeypatch.setattr(kernel_table, "is_present", lambda _: evidence == "table")
    if evidence == "file":
        store(tmp_path / "policies.lost", b"")
    by_source = {MESH_FILE: ()} if host == "with a mesh file" else {}
    sources = Mock(is_node=host == "node", by_source=by_source, may_have_copies=False, save=AsyncMock())
    mesh = Mock()
    mesh.core.document.return_value = None
    mesh.own.config.admin_key = "a key" if host == "with an admin key" else ""
    with StateDirectory.open(tmp_path) as folder:
        await LostFiles(Mock(folder=folder, mesh=mesh), sources=sources).open()
    assert sources.apply.called == is_closed


async def test_the_agent_adds_the_copies_that_an_earlier_release_did_not_make(tmp_path):
    store(tmp_path / "epoch", seal(b"7"))
    async with running_agent(tmp_path):
        assert (tmp_path / "epoch.copy").read_bytes() == seal(b"7")


@pytest.mark.parametrize(
    "name",
    ["admin.trust", "delegated", "devices", "invitations", "mirrors", "names", "policies", "revision", "routes"],
)
async def test_content_of_a_later_release_stops_the_start_and_stays(tmp_path, name):
    store(tmp_path / name, seal(b"7"))
    with pytest.raises(NewerState, match=f"{name} was written by a newer weavemesh"):
        async with running_agent(tmp_path):
            pass
    assert (tmp_path / name).read_bytes() == seal(b"7")


async def test_the_readers_of_dispensable_files_continue_if_they_cannot_read_them(tmp_path):
    """`status` relies on the declarations for this, and would otherwise miss a start that is going to fail."""
    for file in state_files.ALL:
        if file.is_dispensable:
            store(file.path(tmp_path), seal(b"content"), mode=0o644)
    async with running_agent(tmp_path) as agent:
        host = agent.host
        mesh = startup.open_mesh(host.config, host.identity, host.mesh.secrets, host.folder, (), epoch=1, now=0.0)
        assert [peer.name for peer in mesh.peers()] == [host.identity.name]
        relay, _ = startup.open_relay(host.config, host.folder, lineage_of=host.peers.lineages.of)
        assert relay.last_nonces() == {}
        assert read_answered(host.folder) == []
        assert Machine(host.folder, (), 0.0).moved_at is None
        assert AddressFile(tmp_path).read(now=0.0) == []
        OutsideResolvers(tmp_path, host.peers.routes).load()
        FormerResolvers(tmp_path).load(())
        next_secret = beside(host.config.secret_file, NEXT)
        ClusterSecret.generate().write(next_secret)
        drop_leftover(host.config.secret_file, state_dir=tmp_path)
        assert next_secret.exists()
