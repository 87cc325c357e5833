"""Plays the other hosts while commands run: python -m tests.bench.commands.peers ADDRESS.

They are those of `tests/toolkit/busy_peers.py`, on one control link. They also adopt each revision of the mesh file,
offer a test pod to `weavemesh check`, and return to an agent that has restarted.
"""

import asyncio
import sys

from gossip import wire
from tests.toolkit.busy_peers import BusyPeers
from tests.toolkit.inventor import Host
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.peers.summary import summary_in
from weavemesh.operations.check import messages
from weavemesh.operations.check.pod_exchange import CHECK_CHANNEL

JOIN_S = 2


class FollowingPeers(BusyPeers):
    def __init__(self):
        super().__init__()
        self._revision = None

    async def lose(self, nickname):
        """One more host joins, and vanishes."""
        host = Host(Identity.generate(nickname=nickname), [self._me.name])
        self._give(self._me, host)
        self._me.links.append(host.name)
        await self._publish([self._me, host])
        await asyncio.sleep(JOIN_S)
        self._me.links.remove(host.name)
        await self._publish([self._me])

    def _hear(self, encoded):
        super()._hear(encoded)
        if isinstance(frame := wire.decode(encoded), wire.Unicast) and frame.channel == CHECK_CHANNEL:
            self._offer_pod(frame)
        config = self._agent and summary_in(self._agent.summary).config
        revision = config and (config.admin_key, config.revision, config.tag)
        if self._records and revision != self._revision:
            self._start(self._publish([self._me, *self._hosts]))
        self._revision = revision

    def _offer_pod(self, request):
        """The emulated tunnels answer at any address of a host's block."""
        host = next(host for host in (self._me, *self._hosts) if host.name == request.destination)
        nonce = messages.decode(request.payload).nonce
        reply = messages.PodReply(nonce=nonce, ipv4=host.own()[0].start + 254, has_ipv6=True)
        self._unicast(host, CHECK_CHANNEL, request.source, messages.encode(reply))

    def _send_on(self, _, frame):
        self._send(frame)

    def _say_hello(self):
        # While 0.7.0 is adjacent, WM_TEST_SOURCE may name an agent that fetches documents only if it gets this flag.
        self._send(wire.Hello(1, 1, 1, next(self._versions), (wire.DOCUMENTS_FEATURE,)))

    async def _stay_linked(self, dial):
        self._say_hello()
        while True:
            await self._link.read(self._hear)
            self._link = await _dial_until_answered(dial)
            self._say_hello()
            self._send(wire.Digest(self._ranks(self._records.values())))
            for neighbour in self._neighbours.values():
                neighbour.load([])


async def _dial_until_answered(dial):
    while True:
        try:
            return await dial()
        except Exception:  # noqa: BLE001  # The agent may end at any step of the handshake.
            await asyncio.sleep(0.2)


if __name__ == "__main__":
    asyncio.run(FollowingPeers().run(sys.argv[1]))
