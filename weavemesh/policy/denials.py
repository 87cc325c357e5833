"""Collects the packets that network policies deny, for `weavemesh policy watch`.

The kernel logs at most some hundred a second. Which policy denies one is found out when somebody asks, so a flood costs
little.
"""

import asyncio
import time
from contextlib import suppress
from typing import Final

from msgspec import Struct

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.ip_packet import IpPacket
from weavemesh.linux.nflog import LoggedPacket, PacketLog
from weavemesh.policy.answers import Denial, DeniedEnd, RecentDenials
from weavemesh.policy.compiler import LOG_GROUP
from weavemesh.policy.judge import End, judge
from weavemesh.policy.model import Direction
from weavemesh.policy.service import PolicyService

KEPT_MAX: Final = 500
"""Connections. Older ones are forgotten."""
RETRY_S: Final = 10.0

_DIRECTIONS: Final[dict[str, Direction]] = {"in": "ingress", "out": "egress"}


class _Denied(Struct, frozen=True):
    """Packets between two addresses, of one protocol and to one port."""

    client: End
    server: End
    protocol: str
    port: int | None
    direction: Direction
    count: int
    last_at: float
    """Unix time of the last packet."""
    number: int
    """Of the last packet, among all packets."""


class Denials:
    """The connections that were denied last on this host."""

    def __init__(self, policy: PolicyService) -> None:
        self._policy = policy
        self._denied: dict[tuple[object, ...], _Denied] = {}
        """In the order of the last packet."""
        self.count = 0
        """The denied packets so far."""
        self._has_news = asyncio.Event()
        self._failure: tuple[str, ...] = ()

    @property
    def failures(self) -> tuple[str, ...]:
        """Why denied connections are not seen, as a sentence with the remedy."""
        return self._failure if self._policy.policies.policies else ()

    async def run(self) -> None:
        """Collect packets until cancelled."""
        while True:
            try:
                with PacketLog(LOG_GROUP) as log:
                    self._failure = ()
                    while True:
                        for packet in await log.receive():
                            with supervision.contained("a denied packet"):
                                self.add(packet)
            except UserError as error:
                self._failure = (f"`weavemesh policy watch` shows nothing: {error}",)
                await asyncio.sleep(RETRY_S)

    def add(self, logged: LoggedPacket) -> None:
        """Count a packet. The prefix says which direction of the policies denies it, and whether it is a reply."""
        packet = IpPacket.parse(logged.content)
        prefix, _, reply = logged.prefix.partition("-")
        if packet is None or prefix not in _DIRECTIONS:
            return  # another program's rule
        client, server, port = packet.source, packet.destination, packet.destination_port
        if reply:
            client, server, port = server, client, packet.source_port
        direction = _DIRECTIONS[prefix]
        key = (client, server, packet.protocol, port, direction)
        before = self._denied.pop(key, None)  # the last one comes last
        self.count += 1
        self._denied[key] = _Denied(
            client=self._policy.end(client),
            server=self._policy.end(server),
            protocol=packet.protocol,
            port=port,
            direction=direction,
            count=1 if before is None else before.count + 1,
            last_at=time.time(),
            number=self.count,
        )
        if len(self._denied) > KEPT_MAX:
            del self._denied[next(iter(self._denied))]
        self._has_news.set()
        self._has_news = asyncio.Event()

    async def recent(self, *, known: int, wait_s: float) -> RecentDenials:
        """The connections with packets after the first `known` ones. Waits up to `wait_s` for one."""
        if known > self.count:  # the agent was restarted
            known = 0
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while self.count <= known:
                    await self._has_news.wait()
        count, new = self.count, [denied for denied in self._denied.values() if denied.number > known]
        explained = []
        for denied in new:
            explained.append(self._explain(denied))
            await asyncio.sleep(0)  # each needs up to 30 ms if a policy has 10,000 networks
        return RecentDenials(denials=tuple(explained), known=count)

    def _explain(self, denied: _Denied) -> Denial:
        """With the policies in force now."""
        found = judge(
            self._policy.policies, denied.client, denied.server, denied.protocol, denied.port, denied.direction
        )
        return Denial(
            last_at=denied.last_at,
            count=denied.count,
            client=_named(denied.client),
            server=_named(denied.server),
            protocol=denied.protocol,
            port=denied.port,
            direction=denied.direction,
            policies=() if found.allowed else found.policies,
            reason="the policies or labels have changed, and would allow it now" if found.allowed else found.sentence,
            remedy=found.remedy,
            dropped=self._policy.is_enforced,
        )


def _named(end: End) -> DeniedEnd:
    return DeniedEnd(address=str(end.address), name=None if end.entry is None else end.entry.title)
