"""Findings: what the allocator found wrong, as sentences for people. Nothing stops because of a finding.

The text after the last semicolon is the remedy.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Address

from ipam_crdt.block import Block
from ipam_crdt.clock import WrongClock
from ipam_crdt.errors import RemoteViolation
from ipam_crdt.types import Owner

FINDINGS_MAX = 64
"""More than anybody reads. That about the peer with the smallest share is dropped first; of equal ones the oldest."""
SET_CLOCK = "for example with `timedatectl set-ntp true`"


class Findings:
    """The present findings, one for each subject."""

    def __init__(self, share: Callable[[Owner], float] = lambda _: 0.0) -> None:
        self._share = share
        self._sentences: dict[tuple[str, Owner], str] = {}

    def sentences(self) -> tuple[str, ...]:
        """Return all findings, the oldest first. If several peers have the same problem, only one of them is named."""
        told: dict[str, str] = {}
        for (kind, subject), text in self._sentences.items():
            told.setdefault(text.removeprefix(subject) if kind in ("ring", "payload") else text, text)
        return tuple(told.values())

    def any_foreign_ring(self) -> str | None:
        """Return one finding about a peer with another ring; None if there is none."""
        return next((text for (kind, _), text in self._sentences.items() if kind == "ring"), None)

    def clear_source(self, source: Owner) -> None:
        """Remove the findings about this peer: it has sent something valid."""
        self._sentences.pop(("ring", source), None)
        self._sentences.pop(("payload", source), None)

    def add_violation(self, source: Owner, violation: RemoteViolation) -> None:
        """Report an invalid message."""
        self._add(
            ("payload", source),
            f"{source} sent an invalid message, which was ignored: {violation.reason}; "
            "run the same release of weavemesh on both hosts",
        )

    def add_other_universe(self, source: Owner, theirs: Block, ours: Block) -> None:
        """Report a peer with another address range."""
        self._add(
            ("ring", source),
            f"{source} has the address range {theirs} and this peer {ours}, so they cannot share addresses; "
            "run `weavemesh reset` on the host with the wrong range, and start it with the other `--ipalloc-range`",
        )

    def add_other_ring(self, source: Owner, theirs: bytes, ours: bytes) -> None:
        """Report a peer of another mesh."""
        self._add(
            ("ring", source),
            f"{source} belongs to ring {theirs.hex()[:12]} and this peer to ring {ours.hex()[:12]}: two meshes were "
            "created separately, and cannot share addresses; if this message stays, run `weavemesh reset` on each host "
            "of one mesh, and then `weavemesh up HOST` with a host of the other",
        )

    def set_losses(self, losses: Mapping[Owner, Sequence[int]]) -> None:
        """Report exactly these addresses of our pods as owned by others."""
        self._clear("loss")
        for owner, (first, *others) in losses.items():
            more = f" and {len(others)} more" if others else ""
            belong, them = ("belong", "these addresses") if others else ("belongs", "this address")
            self._add(
                ("loss", owner),
                f"{IPv4Address(first)}{more} in use here {belong} to {owner} now, because this peer was silent for "
                f"longer than its lease, or gave up the range; restart the containers with {them}",
            )

    def set_disputes(self, disputes: Iterable[tuple[Owner, Block, Owner]]) -> None:
        """Report exactly these blocks as claimed by one peer and owned by another."""
        self._clear("dispute")
        for source, block, owner in disputes:
            self._add(
                ("dispute", source),
                f"{source} states that it owns {block}, which belongs to {owner}; if the network between them was cut "
                f"for long, run `weavemesh ipam yield {block}` on one of them, otherwise {source} is compromised: "
                "change the cluster secret",
            )

    def set_clocks(self, clocks: Iterable[WrongClock], transfers: Iterable[tuple[Owner, Block, float]]) -> None:
        """Report exactly these wrong clocks, and these transfers that are dated so many seconds ahead."""
        self._clear("clock")
        upgrade = "correct the clock of that host if it is still wrong, and upgrade weavemesh there"
        for source, block, ahead_s in transfers:
            self._add(
                ("clock", source),
                f"{source} has given {block} away while its clock was {_span(ahead_s)} ahead, so no host uses these "
                f"addresses; {upgrade}: it then repeats the transfer",
            )
        for clock in clocks:
            self._add(("clock", clock.peer or Owner("")), _about_clock(clock))

    def _clear(self, kind: str) -> None:
        for key in [key for key in self._sentences if key[0] == kind]:
            del self._sentences[key]

    def _add(self, key: tuple[str, Owner], sentence: str) -> None:
        self._sentences[key] = sentence
        if len(self._sentences) > FINDINGS_MAX:
            del self._sentences[min(self._sentences, key=self._weight)]

    def _weight(self, key: tuple[str, Owner]) -> float:
        kind, peer = key
        return 1.0 if kind == "loss" or not peer else self._share(peer)


def _about_clock(clock: WrongClock) -> str:
    differs = f"{_span(clock.ahead_s)} {'ahead of' if clock.ahead_s > 0 else 'behind'}"
    if clock.peer is None:
        return f"the clock of this host is {differs} those of the other hosts; correct it, {SET_CLOCK}"
    compare = "run `date -u` on both hosts and correct the wrong clock"
    if clock.is_old_release:
        verb, remedy = "is or was", f"{compare}, then upgrade weavemesh on {clock.peer}"
    else:
        verb, remedy = "is", f"correct it there, {SET_CLOCK}" if clock.is_certain else compare
    return f"the clock of {clock.peer} {verb} {differs} that of this host; {remedy}"


def _span(seconds: float) -> str:
    """Return a difference between two clocks, roughly."""
    seconds = abs(seconds)
    unit_s, unit = next((it for it in ((86_400, "days"), (3_600, "hours")) if seconds >= 2 * it[0]), (60, "minutes"))
    return f"about {max(2, round(seconds / unit_s))} {unit}"
