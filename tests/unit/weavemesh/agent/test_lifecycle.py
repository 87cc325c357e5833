"""Tests for orderings of startup steps that cannot be forced with real agents."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ipam_crdt import Allocate, Electorate
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.ipam_crdt import peers
from tests.unit.weavemesh.sample_host import lone_host
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.control.address_pool import NotDurable, problem_of


async def test_host_gets_its_stored_address_while_the_pool_waits_for_a_full_disk(tmp_path):
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        address = await pool.allocate(HOST_IDENT, deadline_s=DEADLINE_S)
        await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
    disk.is_full = True
    async with running(open_pool(disk)) as pool:
        with lone_host(tmp_path, pool=pool) as host:
            lifecycle = Lifecycle(
                host,
                tunnels=Mock(),
                probes=Mock(),
                services=(),
                epoch=1,
                lost_ring=None,
                is_member=False,
                on_ready=print,
            )
        with pytest.raises(NotDurable):
            await pool.release("net/pod/eth0")
        assert await asyncio.wait_for(lifecycle._get_address(), DEADLINE_S) == address


@pytest.mark.parametrize(
    ("statement", "sentence"), [(b"", "waiting for 1 more of 2 initial hosts"), (b"blocks", "the mesh exists")]
)
async def test_host_that_has_lost_its_link_to_the_first_host_is_not_told_to_create_a_mesh(
    tmp_path, monkeypatch, statement, sentence
):
    joining = peers.allocator(peers.BERT, Electorate.addressed(1))
    peers.tell(joining, Allocate(HOST_IDENT, peers.FAR))
    (waiting,) = joining.status().pending
    with lone_host(tmp_path) as host:
        first_host = SimpleNamespace(hops=None, reachable=False, is_member=True, addresses=statement)
        lifecycle = Lifecycle(
            host, tunnels=Mock(), probes=Mock(), services=(), epoch=1, lost_ring=None, is_member=False, on_ready=print
        )
        monkeypatch.setattr(host.mesh.core, "peers", lambda: [first_host])
        monkeypatch.setattr(host.readiness, "step", step := Mock())
        lifecycle._report_delay(problem_of(waiting.reason))
    logged, obstacle = step.call_args.args
    assert obstacle.code == "no-ring" and sentence in obstacle.sentence
    assert "`weavemesh status targets`" in obstacle.remedy
    assert not any(word in f"{logged} {obstacle}" for word in ("--no-resume", "--initial-peers", "new mesh"))


def test_silent_ephemeral_hosts_are_not_counted_as_missing():
    hosts = {"own", "reached", "dead", "runner1", "runner2"}
    lifecycle = SimpleNamespace(
        _identity=SimpleNamespace(name="own", nickname="n1"),
        _membership=Mock(current_peers=lambda: hosts),
        _pool=Mock(allocator=Mock(owners=lambda: hosts, is_ephemeral=lambda peer: peer.startswith("runner"))),
        _mesh=Mock(core=Mock(reachable=lambda: ["reached"])),
        _kernel=Mock(),
    )
    assert "with 1 other host (1 more not reached);" in Lifecycle._ready_sentence(lifecycle, "10.32.0.1")
