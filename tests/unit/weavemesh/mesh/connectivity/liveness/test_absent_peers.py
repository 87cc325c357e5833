"""Tests when a silent host becomes dormant, and that the time at which it was last seen outlasts a restart."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from gossip import NameDormant, PeerName
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.connectivity.liveness import absent_peers
from weavemesh.mesh.connectivity.liveness.absence import DORMANT_AFTER_S, RETRY_FOR_S, RETRY_INTERVAL_S
from weavemesh.mesh.connectivity.liveness.absent_peers import AbsentPeers
from weavemesh.mesh.connectivity.probing.tunnel_prober import TunnelHealth

pytestmark = pytest.mark.simulated_time

OWN, NEAR, FAR = map(PeerName, ("own", "near", "far"))
EPOCH = 1_700_000_000.0
MINUTE_S = 60.0


def unix_now():
    return EPOCH + asyncio.get_running_loop().time()


class Scene:
    """A mesh of three hosts, as the service of one of them sees it."""

    def __init__(self, folder):
        self.folder = folder
        self.removed = {}
        self.has_tunnel = False
        self.stated_at = 0.0
        self.mesh = Mock()
        owners = dict.fromkeys((OWN, NEAR, FAR), ())
        self.peers = Mock(own_name=OWN, is_expired=False, ranges=owners, lineages=SimpleNamespace(answered=set(owners)))

    @asynccontextmanager
    async def running(self):
        pool = Mock()
        pool.allocator.gone = lambda: tuple(self.removed)
        with StateDirectory.open(self.folder) as state:
            self.service = AbsentPeers(self.mesh, self.peers, pool, SimpleNamespace(health=self._health), state)
            async with asyncio.TaskGroup() as group:
                task = group.create_task(self.service.run())
                await asyncio.sleep(0)
                yield
                task.cancel()

    def _health(self, _):
        now = asyncio.get_running_loop().time()
        return TunnelHealth(0.001, now, 0.0, agent_silent_since=0.0) if self.has_tunnel else None

    async def reach(self, *peers, for_s):
        self.mesh.core.reachable.return_value = peers
        self.peers.watch.call_args.args[0]()
        await asyncio.sleep(for_s)

    @property
    def paused(self):
        return self.peers.pause.call_args.args[0]


@pytest.fixture
def scene(tmp_path, monkeypatch):
    scene = Scene(tmp_path)
    monkeypatch.setattr(absent_peers, "time", SimpleNamespace(time=unix_now))
    monkeypatch.setattr(absent_peers, "stated_time", lambda *_: scene.stated_at)
    return scene


async def test_a_host_is_dormant_from_an_hour_of_silence_until_it_returns(scene):
    async with scene.running():
        await scene.reach(NEAR, FAR, for_s=MINUTE_S)
        await scene.reach(NEAR, for_s=DORMANT_AFTER_S - MINUTE_S)
        assert not scene.service.dormant and not scene.paused
        await scene.reach(NEAR, for_s=2 * MINUTE_S)
        assert scene.paused == {FAR}
        scene.mesh.feed.assert_called_once_with(NameDormant(frozenset({FAR})))

        await scene.reach(NEAR, for_s=RETRY_INTERVAL_S - MINUTE_S + RETRY_FOR_S * 2 / 3)
        assert not scene.paused, "its tunnel may have returned without its agent"
        await scene.reach(NEAR, for_s=MINUTE_S)
        assert scene.paused == {FAR}

        await scene.reach(NEAR, FAR, for_s=0)
        assert not scene.paused
        scene.mesh.feed.assert_called_with(NameDormant(frozenset()))


async def test_a_host_that_is_alone_keeps_trying_all_hosts_but_the_removed_ones(scene):
    scene.stated_at = unix_now() - 10 * DORMANT_AFTER_S
    scene.removed[FAR] = 0.0
    async with scene.running():
        await scene.reach(for_s=MINUTE_S)
        assert scene.service.dormant == scene.paused == {FAR}


async def test_a_working_tunnel_keeps_even_a_removed_host_awake(scene):
    scene.stated_at = unix_now() - 10 * DORMANT_AFTER_S
    scene.removed[FAR] = 0.0
    scene.has_tunnel = True
    async with scene.running():
        await scene.reach(NEAR, for_s=MINUTE_S)
        assert not scene.service.dormant


async def test_last_seen_outlasts_restarts_unless_the_record_is_more_recent(scene):
    async with scene.running():
        await scene.reach(NEAR, FAR, for_s=MINUTE_S)
        lost_at = unix_now()
        await scene.reach(NEAR, for_s=MINUTE_S)
        assert scene.service.seen_before_start(FAR) is None
    for _ in range(2):
        async with scene.running():
            # The stored records show a route to it, until newer ones arrive.
            await scene.reach(NEAR, FAR, for_s=0.2)
            await scene.reach(NEAR, for_s=MINUTE_S)
            assert scene.service.seen_before_start(FAR) == pytest.approx(lost_at, abs=1)
    scene.stated_at = lost_at + MINUTE_S
    assert scene.service.seen_before_start(FAR) == scene.stated_at
