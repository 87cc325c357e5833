"""Tells the other nodes which addresses this one accepts, and reports the listed addresses that do not work."""

import time
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from gossip import PeerName
from weavemesh.access.nodes import codes
from weavemesh.access.nodes.plan import Plan
from weavemesh.base.formatting import abridged
from weavemesh.base.grace import Condition, Finding
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.mesh.host import Host

ATTACHMENT: Final = "node-addresses"
"""Name of the document attachment that lists the addresses at which a node accepts packets from the tunnel."""
LISTED_MAX: Final = 3
"""Maximum number of addresses that are reported for each reason, and of nodes that one problem names."""


class Report:
    """Compares the applied plan with what the other nodes say."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._plan = Plan()
        self._routed_since: dict[tuple[IPAddress, PeerName], float] = {}
        self._accepted: dict[PeerName, list[bytes]] = {}
        """A cache of the peers' attachments."""
        host.directory.extras_changed.watch(self._on_attachments_changed)

    def announce(self, own: Iterable[IPAddress]) -> None:
        """Tell the other nodes at which addresses this one accepts packets from the tunnel."""
        self._host.directory.attach(ATTACHMENT, " ".join(map(str, own)).encode())

    def update(self, plan: Plan) -> None:
        """Take note of a plan that the kernel and the table of routes have."""
        self._plan = plan
        self.announce(plan.own)
        routed = ((address, peer) for address, peer in self._host.peers.routes.nodes.items() if peer is not None)
        now = time.monotonic()
        self._routed_since = {route: self._routed_since.get(route, now) for route in routed}

    def refused(self) -> set[IPAddress]:
        """Return the tunnelled addresses that their nodes do not accept.

        A node counts as accepting until its document has arrived, so that a restart of this agent changes no rule.
        """
        known = set(self._host.directory.hosts())
        return {address for address, peer in self._routed_since if peer in known and not self._accepts(peer, address)}

    def problems(self) -> Iterator[Finding]:
        yield from islice(self._skipped(), LISTED_MAX)
        yield from islice(self._contested(), LISTED_MAX)
        if addresses := self._plan.unrouted:
            yield codes.NODE_ADDRESS_UNROUTED(
                f"this node has no route that covers the other nodes at {abridged(addresses, at_most=LISTED_MAX)}",
                remedy="give it a default route of that address family",
            )
        yield Condition(code=codes.NODE_ADDRESS_REFUSED, durations_s=self._refused_for_s(), describe=self._refusal)

    def _skipped(self) -> Iterator[Problem]:
        for address, (node, reason) in self._plan.skipped.items():
            yield codes.NODE_ADDRESS_SKIPPED(
                f"packets to the address {address} of the node {node} stay outside the tunnel, because {reason}",
                remedy="change one of the addresses, or remove that network from the DaemonSet's --node-network",
                subject=str(address),
            )

    def _contested(self) -> Iterator[Problem]:
        for address, node in self._plan.tunnelled.items():
            if node is None:
                yield codes.NODE_ADDRESS_CONTESTED(
                    f"packets to {address} are dropped, because several nodes claim that address",
                    remedy="give each node its own address, or delete the Node object of a machine that is gone",
                    subject=str(address),
                )

    def _refused_for_s(self) -> dict[IPAddress, float]:
        """Return the addresses that their nodes do not accept, and for how long each has been routed to its node."""
        reachable = self._host.mesh.core.reachable()
        now = time.monotonic()
        return {
            address: now - since
            for (address, peer), since in self._routed_since.items()
            if peer in reachable and not self._accepts(peer, address)
        }

    def _refusal(self, addresses: list[IPAddress]) -> Problem:
        names = sorted({str(self._plan.tunnelled[address]) for address in addresses})
        return codes.NODE_ADDRESS_REFUSED(
            f"the agent on {abridged(names, at_most=LISTED_MAX)} drops packets to its node's InternalIP",
            remedy="finish the DaemonSet's rolling update, so that all agents have --node-network",
        )

    def _accepts(self, peer: PeerName, address: IPAddress) -> bool:
        if peer not in self._accepted:
            self._accepted[peer] = self._host.directory.attachment(peer, ATTACHMENT).split()
        return str(address).encode() in self._accepted[peer]

    def _on_attachments_changed(self, peer: PeerName) -> None:
        self._accepted.pop(peer, None)
