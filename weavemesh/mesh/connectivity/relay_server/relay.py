"""Decides which pairs of peers this host relays packets for. This module does no I/O.

Two peers that cannot reach each other both request an *allocation*: each sends authenticated connectivity checks,
naming the other peer, to one of this host's relay ports. Once both hold an allocation, packets are forwarded between
exactly the two endpoints that the checks came from. Allocations are soft state. They expire unless they are refreshed
within `ALLOCATION_LIFETIME_S`, and a restarted relay rebuilds them from the next requests.

`relay_nftables` forwards the packets in the kernel. `relay_userspace` takes over where it cannot, for example between
address families. The client side of the protocol is in `relay_client`.

An attacker could record requests and replay them from another address, so a request is accepted only if its nonce
exceeds the peer's earlier nonces. The highest nonces are preserved across restarts (`last_nonces`).

A malicious peer could also spoof another host's source address in its own requests. A contested source endpoint
therefore goes to the peer that has proven that it receives packets there, or failing that, to the peer that claimed it
first.
"""

from collections.abc import Mapping
from enum import IntEnum

from msgspec import Struct
from msgspec.structs import replace

from gossip import NO_ADDRESSES, FairShare, Lineage, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.limits.lineages import LineageOf, unrelated
from weavemesh.mesh.peers.peer import is_stream_address

ALLOCATION_LIFETIME_S = 90.0
"""Long enough for the agent at either end to pause for a minute, or to be upgraded."""
USE_VALID_S = 2.0
"""Time after a peer's last allocation request during which the peer is assumed to still send through this relay. It is
short because peers can switch to another relay without notice.
"""
END_HELD_S = 12.0
"""How long the relay reserves a peer's source address and port after that peer's last allocation request.

The reservation must expire, because NATs reuse ports and a host can rejoin under a new peer name.
"""
PAIRS_MAX = 512
"""Maximum number of pairs of peers that this host relays packets between.

Each pair needs two relay allocations. When the relay is full, allocations are divided fairly among the lineages of the
peers that requested them.
"""
NONCES_MAX = 4096
"""Maximum number of peers for which the relay remembers the highest request nonce, to detect replayed requests.

It equals the maximum size of a mesh. Peers that own no addresses are forgotten first.
"""


class End(Struct, frozen=True):
    """One end of a relayed path, as seen by the relay."""

    source: Endpoint
    """The source address and port of the peer's packets when they arrive at the relay."""
    local: Endpoint
    """The address and relay port on this host at which the peer's packets arrive."""
    earlier_port: int | None = None
    """The relay port that the peer used before its current one, if any.

    WireGuard on the peer keeps sending to the old port until it receives a packet from the new port.
    """


class Forwarding(Struct, frozen=True):
    """A pair of peers whose packets this host forwards. The first peer is the one with the smaller name."""

    first_name: PeerName
    second_name: PeerName
    first: End
    second: End

    def has(self, end: End) -> bool:
        """Return whether either of the two relayed peers has the same source and destination endpoints as `end`."""
        return any((own.source, own.local) == (end.source, end.local) for own in (self.first, self.second))

    @property
    def is_for_kernel(self) -> bool:
        """Whether the kernel can relay the packets between these two peers.

        The kernel cannot do so if one peer uses IPv4 and the other IPv6, or if either is connected over a stream.
        """
        first = self.first.source.address
        second = self.second.source.address
        return first.version == second.version and not is_stream_address(first) and not is_stream_address(second)


class Proof(IntEnum):
    """Strength of the evidence that a peer owns the source endpoint of its request."""

    NONE = 0
    ADDRESS = 1
    """The peer has answered a check at the same address, but on another port."""
    ENDPOINT = 2
    """The peer has answered a check at that very endpoint."""


class AllocationRequested(Struct, frozen=True):
    """An authenticated request from `peer` that this host relay packets between `peer` and `far_peer`."""

    peer: PeerName
    far_peer: PeerName
    end: End
    nonce: int
    uses_relay: bool
    checked: tuple[Endpoint, ...] = ()
    """Endpoints at which the requesting peer has answered this host's connectivity checks."""

    @property
    def proof(self) -> Proof:
        source = self.end.source
        if source in self.checked:
            return Proof.ENDPOINT
        if any(endpoint.address == source.address for endpoint in self.checked):
            return Proof.ADDRESS
        return Proof.NONE


class AllocationAnswer(Struct, frozen=True):
    """An instruction to send `peer` the response to its request for a relay allocation."""

    peer: PeerName
    far_peer: PeerName
    end: End
    nonce: int
    both_allocated: bool
    other_uses_relay: bool
    refused: bool
    other_uses_stream: bool = False


class ForwardingsChanged(Struct, frozen=True):
    """A notification that this host must update which peers it relays packets between (see `Relay.forwardings`)."""


class RelayFull(Struct, frozen=True):
    """Output: an allocation was refused or evicted because the relay is full."""

    largest: Lineage


RelayOutput = AllocationAnswer | ForwardingsChanged | RelayFull

_Key = tuple[PeerName, PeerName]
"""Identifies an allocation by the peer that holds it and the peer at the far end."""


class _Allocation(Struct):
    end: End
    nonce: int
    uses_relay: bool
    expires_at: float
    proof: Proof


class Relay:
    """The sans-I/O state machine that tracks a relay's allocations. It refuses all requests unless `enabled` is set."""

    def __init__(
        self, *, enabled: bool, last_nonces: Mapping[PeerName, int], lineage_of: LineageOf = unrelated
    ) -> None:
        """Create a relay that has no allocations.

        `last_nonces` maps each peer to the highest nonce in its allocation requests before the agent restarted, so that
        those requests cannot be replayed.
        """
        self.enabled = enabled
        self._old_nonces = dict(last_nonces)
        """Maps each peer to the highest nonce of its past allocation requests, so that replayed requests are ignored.

        It covers refused requests and allocations that have ended. An active allocation stores its own nonce.
        """
        self._lineage_of = lineage_of
        self._allocations: dict[_Key, _Allocation] = {}
        """The active allocations, ordered by expiry time."""
        self._slots = FairShare[_Key](limit=2 * PAIRS_MAX)
        self._holders: dict[tuple[Endpoint, int], _Key] = {}
        """The allocation for each pair of source endpoint and local port. The kernel matches packets on this pair."""
        self._forwardings: dict[_Key, Forwarding] = {}
        self._outputs: list[RelayOutput] = []

    def receive(self, event: AllocationRequested, now: float) -> None:
        before = self._allocations.get((event.peer, event.far_peer))
        last_nonce = self._old_nonces.get(event.peer, 0) if before is None else before.nonce
        if event.nonce <= last_nonce:
            # The request is a duplicate, was reordered, or was replayed by an attacker.
            return
        is_granted = False
        if self.enabled and event.peer != event.far_peer:
            is_granted = self._allocate(event, now)
        if not is_granted:
            self._remember(event.peer, event.nonce)
        self._outputs.append(self._answer(event, now, is_granted=is_granted))

    def _answer(self, request: AllocationRequested, now: float, *, is_granted: bool) -> AllocationAnswer:
        """Return the response to a request, which tells the requester about the far peer's allocation."""
        answer = AllocationAnswer(
            request.peer,
            request.far_peer,
            request.end,
            request.nonce,
            both_allocated=False,
            other_uses_relay=False,
            refused=not is_granted,
        )
        opposite = self._allocations.get((request.far_peer, request.peer))
        if opposite is None or not is_granted:
            return answer
        is_fresh = opposite.expires_at > now + ALLOCATION_LIFETIME_S - USE_VALID_S
        return replace(
            answer,
            # Do not tell the requester about the far peer's allocation if it has not been refreshed recently and
            # neither peer sends through this relay. The far peer may have abandoned that allocation and assigned its
            # relay port to a third peer.
            both_allocated=is_fresh or opposite.uses_relay or request.uses_relay,
            other_uses_relay=is_fresh and opposite.uses_relay,
            other_uses_stream=is_stream_address(opposite.end.source.address),
        )

    def tick(self, now: float) -> None:
        while (deadline := self.deadline()) is not None and deadline <= now:
            self._forget(next(iter(self._allocations)))

    def deadline(self) -> float | None:
        return next((allocation.expires_at for allocation in self._allocations.values()), None)

    def outputs(self) -> list[RelayOutput]:
        outputs = self._outputs
        self._outputs = []
        return outputs

    def forwardings(self) -> tuple[Forwarding, ...]:
        """Return the pairs of peers to relay packets between. Both peers of a pair hold an allocation."""
        return tuple(self._forwardings[pair] for pair in sorted(self._forwardings))

    def last_nonces(self) -> dict[PeerName, int]:
        """Map each peer to the highest nonce in its allocation requests, to detect replays after the agent restarts."""
        last_nonces = dict(self._old_nonces)
        for (peer, _), allocation in self._allocations.items():
            last_nonces[peer] = max(last_nonces.get(peer, 0), allocation.nonce)
        return last_nonces

    def reset_nonces(self, peer: PeerName) -> None:
        """Accept any nonce from a peer whose key has changed, so that a forged nonce ends with the forger's access."""
        self._old_nonces.pop(peer, None)
        for (holder, _), allocation in self._allocations.items():
            if holder == peer:
                allocation.nonce = 0

    def _allocate(self, event: AllocationRequested, now: float) -> bool:
        """Add or refresh the requested relay allocation, and return whether that succeeded.

        It fails if the relay is full, or if the request's source address and port are reserved for another peer.
        """
        key = (event.peer, event.far_peer)
        binding = (event.end.source, event.end.local.port)
        if (holder := self._holders.get(binding, key)) != key:
            # Packets from one source endpoint to one relay port can be forwarded to only one peer. A request therefore
            # replaces the requester's own earlier allocation for that endpoint and port.
            holding_peer, _ = holder
            if holding_peer != event.peer and self._is_held(self._allocations[holder], event, now):
                return False
            self._forget(holder)
        end = event.end
        if (before := self._allocations.pop(key, None)) is not None:
            del self._holders[before.end.source, before.end.local.port]
            if before.end.source == end.source:
                is_moved = before.end.local.port != end.local.port
                end = replace(end, earlier_port=before.end.local.port if is_moved else before.end.earlier_port)
        expires_at = now + ALLOCATION_LIFETIME_S
        self._allocations[key] = _Allocation(end, event.nonce, event.uses_relay, expires_at, event.proof)
        self._holders[binding] = key
        for evicted in self._slots.put(key, self._lineage_of(event.peer)):
            self._forget(evicted)
            self._outputs.append(RelayFull(self._slots.largest()))
        self._update_forwarding(key)
        return key in self._allocations

    @staticmethod
    def _is_held(held: _Allocation, against: AllocationRequested, now: float) -> bool:
        """Return whether an allocation keeps its source endpoint although another peer claims it too."""
        if held.proof != against.proof:
            return held.proof > against.proof
        requested_at = held.expires_at - ALLOCATION_LIFETIME_S
        return now < requested_at + END_HELD_S

    def _forget(self, key: _Key) -> None:
        allocation = self._allocations.pop(key)
        del self._holders[allocation.end.source, allocation.end.local.port]
        self._slots.remove(key)
        self._remember(key[0], allocation.nonce)
        self._update_forwarding(key)

    def _remember(self, peer: PeerName, nonce: int) -> None:
        # The entry is removed and added again, so that the oldest one always stands first.
        before = self._old_nonces.pop(peer, 0)
        self._old_nonces[peer] = max(before, nonce)
        if len(self._old_nonces) > NONCES_MAX:
            oldest = next(iter(self._old_nonces))
            without_addresses = (name for name in self._old_nonces if NO_ADDRESSES in self._lineage_of(name))
            del self._old_nonces[next(without_addresses, oldest)]

    def _update_forwarding(self, key: _Key) -> None:
        first, second = sorted(key)
        pair = (first, second)
        forward = self._allocations.get((first, second))
        backward = self._allocations.get((second, first))
        before = self._forwardings.pop(pair, None)
        if forward is not None and backward is not None:
            self._forwardings[pair] = Forwarding(first, second, forward.end, backward.end)
        if self._forwardings.get(pair) != before:
            self._outputs.append(ForwardingsChanged())
