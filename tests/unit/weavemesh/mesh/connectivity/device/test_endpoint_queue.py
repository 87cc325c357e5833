"""A new path gets a session quickly, and a handshake in progress is never aborted."""

import asyncio
import time
from ipaddress import IPv4Address
from math import inf
from types import SimpleNamespace

import pytest

from gossip import PeerName
from gossip.adaptive_timeout import AdaptiveTimeout
from tests.toolkit import simloop
from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.connectivity.device.endpoint_queue import EndpointQueue
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater
from weavemesh.mesh.connectivity.timing import RENEW_AFTER_S
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.peers.peer import PlannedPeer

PEER, KEY = PeerName("m"), PublicKey(bytes(range(32)))
FIRST, SECOND = Endpoint(IPv4Address("192.0.2.1"), 6783), Endpoint(IPv4Address("192.0.2.2"), 6783)


class Device:
    """A fake WireGuard device with one peer, whose handshake completes at `session_at`."""

    def __init__(self, session_at):
        self._session_at, self._endpoint = session_at, None
        self._began = asyncio.get_running_loop().time()
        self.renewals = []

    def _now(self):
        return asyncio.get_running_loop().time() - self._began

    async def read(self):
        handshake = time.time() if self._now() >= self._session_at else None
        return SimpleNamespace(peers=(ObservedPeer(KEY, None, self._endpoint, (), handshake, 0, 0),))

    async def set_peers(self, changes):
        (change,) = changes
        self._endpoint = change.endpoint

    async def renew_peer(self, peer):
        self.renewals.append((pytest.approx(self._now()), peer.endpoint))


def renewals(
    *endpoints, own_name="a", session_at=inf, send_keepalive=True, timeouts=None, answers=False, is_urgent=False
):
    """Return the time and endpoint of each session renewal, while a new endpoint is queued every 0.5 s."""

    async def main():
        device = Device(session_at)
        updater = DeviceEndpointUpdater(device, None, applying=asyncio.Lock())
        queue = EndpointQueue(
            updater, own_name=PeerName(own_name), lineage_of=unrelated, timeouts=timeouts or AdaptiveTimeout()
        )
        queue.peers = {PEER: PlannedPeer(PEER, KEY, None, ())}
        async with asyncio.TaskGroup() as group:
            running = group.create_task(queue.run())
            for endpoint in endpoints:
                queue.add(PEER, endpoint, send_keepalive=send_keepalive, is_urgent=is_urgent)
                await asyncio.sleep(0.5)
            if answers:
                queue.tunnel_answered(PEER)
            await asyncio.sleep(60)
            running.cancel()
        return device.renewals

    return simloop.run(0, main())


@pytest.mark.parametrize("session_at", [0.001, 0.02, 0.5])
def test_a_handshake_under_way_is_not_ended(session_at):
    assert renewals(FIRST, session_at=session_at) == []


def test_the_controlling_end_renews_once_if_no_session_comes():
    assert renewals(FIRST) == [(RENEW_AFTER_S, FIRST)]
    assert renewals(FIRST, own_name="z") == []
    assert renewals(FIRST, send_keepalive=False) == []


def test_an_urgent_path_is_renewed_at_once_unless_it_has_a_session():
    assert renewals(FIRST, session_at=0.1, is_urgent=True) == [(0.0, FIRST)]
    assert renewals(FIRST, session_at=0.0, is_urgent=True) == []


def test_the_handshake_on_a_later_path_gets_its_full_time():
    assert renewals(FIRST, SECOND) == [(0.5 + RENEW_AFTER_S, SECOND)]


def test_a_busy_host_gives_the_handshake_more_time():
    timeouts = AdaptiveTimeout()
    timeouts.timer_fired(0.0, 0.5)
    assert renewals(FIRST, session_at=2.0, timeouts=timeouts) == []
    assert renewals(FIRST, timeouts=timeouts) == [(timeouts.extend(RENEW_AFTER_S), FIRST)]


def test_an_answered_probe_cancels_the_renewal():
    assert renewals(FIRST, answers=True) == []
