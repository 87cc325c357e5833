"""Findings: problems that the allocator has detected. They are only reported, and never stop the allocator."""

from collections.abc import Callable, Container, Sequence
from ipaddress import IPv4Address

from msgspec.structs import replace

from ipam_crdt.block import Block
from ipam_crdt.clock import WrongClock
from ipam_crdt.errors import RemoteViolation
from ipam_crdt.reason import Kind, Reason, Title, and_more
from ipam_crdt.types import Owner

FINDINGS_MAX = 64
"""Maximum number of problems to remember about data that we rejected from peers. At the limit, the oldest problem of
the peer with the smallest share of our resources (`shares.py`) is dropped.
"""
SET_CLOCK = "for example with `timedatectl set-ntp true`"


class Rejected:
    """Records why we rejected data from peers. For each peer, it keeps at most one problem with the peer's messages and
    one with its ring.
    """

    def __init__(self, share: Callable[[Owner], float]) -> None:
        self._share = share
        self._reasons: dict[tuple[str, Owner], Reason] = {}
        """Maps what was rejected ("payload" or "ring") and the peer that sent it to the reason for the rejection. The
        sentences omit the peer's name, which is prepended when they are reported.
        """

    def findings(self, title: Title, *, reachable: Container[Owner] = ()) -> list[Reason]:
        """Return the reasons why we rejected data from peers, oldest first. If several peers have the same problem,
        only the first is named.
        """
        sources: dict[Reason, Owner] = {}
        for (_, source), reason in self._reasons.items():
            # The last statement of a peer still circulates after that peer was reset to leave its mesh.
            if reason.kind is not Kind.OTHER_RING or source in reachable:
                sources.setdefault(reason, source)
        return [
            replace(reason, sentence=f"{title(source)} {reason.sentence}", peers=(source,))
            for reason, source in sources.items()
        ]

    def clear(self, source: Owner) -> None:
        """Forget why we rejected a peer's data, because the peer has since sent valid data or become unreachable."""
        self._reasons.pop(("ring", source), None)
        self._reasons.pop(("payload", source), None)

    def add_violation(self, source: Owner, violation: RemoteViolation) -> None:
        """Record that a peer has sent an invalid message."""
        reason = Reason(
            Kind.INVALID_MESSAGE,
            f"sent an invalid message, which was ignored: {violation.reason}",
            "run the same release of weavemesh on both hosts",
        )
        self._add(("payload", source), reason)

    def add_other_universe(self, source: Owner, theirs: Block, ours: Block) -> None:
        """Record that a peer uses a different address range."""
        reason = Reason(
            Kind.OTHER_UNIVERSE,
            f"has the address range {theirs} and this host {ours}, so they cannot share addresses",
            f"on this host, run `weavemesh set --ipalloc-range {theirs}`, then `weavemesh stop` and `weavemesh up`",
        )
        self._add(("ring", source), reason)

    def add_other_ring(self, source: Owner, theirs: bytes, ours: bytes) -> None:
        """Record that a peer belongs to a different mesh."""
        reason = Reason(
            Kind.OTHER_RING,
            f"belongs to ring {theirs.hex()[:12]} and this host to ring {ours.hex()[:12]}: two meshes were created "
            "separately, and cannot share addresses",
            "if this persists, run `weavemesh reset` on each host of one mesh, which cuts off its "
            "containers, and then `weavemesh up HOST` with a host of the other",
        )
        self._add(("ring", source), reason)

    def _add(self, key: tuple[str, Owner], reason: Reason) -> None:
        self._reasons[key] = reason
        if len(self._reasons) > FINDINGS_MAX:
            del self._reasons[min(self._reasons, key=lambda key: self._share(key[1]))]


def loss(owner: Owner, addresses: Sequence[int], title: Title) -> Reason:
    """Return a warning that addresses used by our pods now belong to another peer."""
    first, *further = addresses
    more = and_more(len(further))
    belong, them = ("belong", "these addresses") if further else ("belongs", "this address")
    return Reason(
        Kind.LOSS,
        f"{IPv4Address(first)}{more} in use here {belong} to {title(owner)} now, because this host was silent for "
        "longer than its lease, or gave up the range",
        f"restart the containers with {them}",
        (owner,),
    )


def dispute(source: Owner, block: Block, owner: Owner, title: Title) -> Reason:
    """Return a warning that the peer `source` claims a block that belongs to `owner`."""
    return Reason(
        Kind.DISPUTE,
        f"{title(source)} states that it owns {block}, which belongs to {title(owner)}",
        "if this persists, compare `weavemesh status ipam` on both hosts; if each lists the block as its "
        f"own, run `weavemesh ipam yield {block}` on {title(source)}, and restart its containers in that "
        "block",
        (source, owner),
    )


def future_transfer(source: Owner, block: Block, ahead_s: float, title: Title) -> Reason:
    """Return a warning that a peer's transfer of a block is dated `ahead_s` seconds in the future."""
    return Reason(
        Kind.WRONG_CLOCK,
        f"{title(source)} has given {block} away while its clock was {_approximate_duration(ahead_s)} ahead, so no "
        "host uses these addresses",
        "correct the clock of that host if it is still wrong, and run its agent, which then repeats the transfer",
        (source,),
    )


def wrong_clock(clock: WrongClock, title: Title) -> Reason:
    """Return a warning that a peer's clock, or our own, disagrees with the clocks of other hosts."""
    differs = f"{_approximate_duration(clock.ahead_s)} {'ahead of' if clock.ahead_s > 0 else 'behind'}"
    if clock.peer is None:
        sentence = f"the clock of this host is {differs} those of the other hosts"
        return Reason(Kind.WRONG_CLOCK, sentence, f"correct it, {SET_CLOCK}")
    compare = "run `date -u` on both hosts and correct the wrong clock"
    remedy = f"correct it there, {SET_CLOCK}" if clock.is_certain else compare
    sentence = f"the clock of {title(clock.peer)} is {differs} that of this host"
    return Reason(Kind.WRONG_CLOCK, sentence, remedy, (clock.peer,))


def _approximate_duration(seconds: float) -> str:
    """Format a clock difference as an approximate number of days, hours or minutes."""
    seconds = abs(seconds)
    for unit_s, unit in ((86_400, "days"), (3_600, "hours")):
        if seconds >= 2 * unit_s:
            return f"about {round(seconds / unit_s)} {unit}"
    return f"about {max(2, round(seconds / 60))} minutes"
