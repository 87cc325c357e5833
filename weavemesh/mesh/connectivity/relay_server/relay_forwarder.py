"""Sets up packet forwarding between the peers that use this host as a relay.

The kernel forwards the packets where possible, and the agent forwards the rest in userspace.

The kernel routes a relayed packet before it gets this host's address as its source. On a host that routes by source
address, as is usual for a second interface, the packet would leave the wrong way, where providers drop it. The agent's
sockets are bound to the right address, so it forwards for such peers too.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.linux import claims
from weavemesh.linux.netlink import rtnetlink
from weavemesh.mesh.connectivity.relay_server.relay import End, Forwarding, Relay
from weavemesh.mesh.connectivity.relay_server.relay_nftables import KernelRelay
from weavemesh.mesh.connectivity.relay_server.relay_userspace import Pair, UserspaceRelay
from weavemesh.mesh.limits.pace import Pace
from weavemesh.mesh.peers.table import PeerTable

ITEMS_PER_PAIR: Final = 4
"""Estimated cost of updating the rules for one pair of relayed peers, in the work units of `Pace.wait`."""

_Leg = tuple[IPAddress, IPAddress]
"""An address of this host, and that of a peer which uses the relay there."""


class RelayForwarder:
    """Keeps packet forwarding in sync with `Relay.forwardings`.

    When the forwarder stops, userspace forwarding ends, but the kernel keeps forwarding.
    """

    def __init__(self, relay: Relay, peers: PeerTable) -> None:
        self._relay = relay
        self._lineage_of = peers.lineages.of
        self.kernel = KernelRelay()
        self.userspace = UserspaceRelay(peers.lineages.of, peers.excess.note)
        self._pace = Pace()
        self._changed = asyncio.Event()
        self._has_adopted = False
        self._forwarded: dict[Pair, Forwarding] = {}
        self._needs_source: dict[_Leg, bool] = {}
        """Whether each leg in use is routed by its source address."""
        # The guard retries a table that the kernel has refused, and its pairs count as forwarded only then.
        self.kernel.guard.replaced.watch(self.wake)

    @property
    def problems(self) -> list[Problem]:
        """The reasons why the kernel does not forward."""
        effect = "this host cannot forward packets for other hosts"
        return [replace(cause, sentence=f"{effect}: {cause.sentence}") for cause in self.kernel.guard.problems]

    def wake(self) -> None:
        """Schedule an update of packet forwarding. Call this when the set of peers to relay between has changed."""
        self._changed.set()

    def forwards(self, peer: PeerName, far_peer: PeerName, end: End) -> bool:
        """Return whether this host already forwards packets from `peer` to `far_peer`.

        `end` holds the source and destination of those packets. If they are not forwarded yet, ask for the next update
        of the forwarding rules to run sooner.
        """
        pair = self._forwarded.get((min(peer, far_peer), max(peer, far_peer)))
        if pair is not None and pair.has(end):
            return True
        self._pace.note(self._lineage_of(peer))
        return False

    async def run(self) -> None:
        """Keep packet forwarding in sync with the relay allocations that peers hold on this host, until cancelled."""
        try:
            await supervision.supervise(self.kernel.guard.run, self._adopt, self._follow)
        finally:
            self.userspace.close()

    async def _adopt(self) -> None:
        """Keep the kernel's forwarding rules from the agent's previous run while peers refresh their relay allocations.

        Forwarding in userspace starts without this wait.
        """
        await self.kernel.adopt(lambda: [pair for pair in self._relay.forwardings() if self._is_for_kernel(pair)])
        self._has_adopted = True
        # Update the forwarding rules now, to stop relaying for peers that have not refreshed their allocations.
        self._changed.set()

    async def _follow(self) -> None:
        while True:
            await self._changed.wait()
            await self._pace.wait(ITEMS_PER_PAIR * len(self._forwarded))
            self._changed.clear()
            await self._apply()

    async def _apply(self) -> None:
        pairs = {(pair.first_name, pair.second_name): pair for pair in self._relay.forwardings()}
        await self._look_up_routes(pairs.values())
        in_kernel = {names: pair for names, pair in pairs.items() if self._is_for_kernel(pair)}
        copied = self.userspace.forward(pair for names, pair in pairs.items() if names not in in_kernel)
        if not (self._has_adopted and await self.kernel.forward(list(in_kernel.values()))):
            in_kernel = {}
        self._forwarded = in_kernel | {names: pairs[names] for names in copied}

    def _is_for_kernel(self, pair: Forwarding) -> bool:
        return pair.is_for_kernel and not any(self._needs_source.get(leg) for leg in _legs(pair))

    async def _look_up_routes(self, pairs: Iterable[Forwarding]) -> None:
        legs = {leg for pair in pairs if pair.is_for_kernel for leg in _legs(pair)}
        self._needs_source = {leg: needs for leg, needs in self._needs_source.items() if leg in legs}
        if new := legs - self._needs_source.keys():
            # After an error, the kernel forwards. If that fails too, the peers turn to streams.
            with suppress(OSError):
                self._needs_source |= await rtnetlink.in_thread(partial(_are_routed_by_source, new))


def _legs(pair: Forwarding) -> list[_Leg]:
    return [(end.local.address, end.source.address) for end in (pair.first, pair.second)]


def _are_routed_by_source(legs: Iterable[_Leg], netlink: rtnetlink.RouteSocket) -> dict[_Leg, bool]:
    """Return for each leg whether this host's own packets take another way than those that its kernel relays."""
    return {
        (local, peer): netlink.way_towards(peer, source=local) != netlink.way_towards(peer, mark=claims.RELAYED)
        for local, peer in legs
    }
