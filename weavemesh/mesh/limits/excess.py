"""Reports hosts and local containers that use too much of a limited resource, in `weavemesh status` and in the log."""

import asyncio
from collections.abc import Callable
from logging import WARNING
from typing import Final

from gossip import NO_ADDRESSES, UNPROVEN, Lineage, PeerName, is_peer_name
from weavemesh.base.formatting import display_name
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.mesh.limits import codes
from weavemesh.mesh.limits.lineages import Lineages

SHOWN_S: Final = 30.0
"""How long `weavemesh status` keeps reporting that a host sends too much after the host has stopped doing so."""
GUIDE: Final = "docs/guides/secrets.md"


class Excess:
    """Tracks the shared limits that were exceeded recently, and the heaviest consumer of each."""

    def __init__(
        self, lineages: Lineages, nickname: Callable[[PeerName], str | None], *, review: Callable[[], None]
    ) -> None:
        """Start with no exceeded limits on record.

        `review` is called before problems are listed. It should call `Excess.note` for each limit that is still
        exceeded.
        """
        self._lineages, self._nickname, self._review = lineages, nickname, review
        self._noted: dict[str, tuple[Lineage, float]] = {}
        self._local: dict[str, tuple[str, float]] = {}

    def note(self, largest: Lineage, what: str) -> None:
        """Record that a limit was exceeded.

        `what` is a plural noun for the limited resource, and `largest` is the lineage that uses most of it.
        """
        now, largest = asyncio.get_running_loop().time(), self._blamed_lineage(largest)
        if what not in self._noted or now >= self._noted[what][1] + SHOWN_S:
            log(WARNING, Event.LIMIT_REACHED, reason=self._sentence(largest, [what]))
        self._noted[what] = largest, now

    def note_local(self, who: str, what: str) -> None:
        """Record that the container or device of this host that is called `who` exceeded the limit on `what`."""
        now, sentence = asyncio.get_running_loop().time(), f"{who} exceeds the limit on {what}, so some are dropped"
        if what not in self._local or now >= self._local[what][1] + SHOWN_S:
            log(WARNING, Event.LIMIT_REACHED, reason=sentence)
        self._local[what] = sentence, now

    def problems(self) -> tuple[Problem, ...]:
        """Return a problem for each host, lineage or local container that has recently exceeded a limit.

        A host is not reported separately if it belongs to a lineage that is already reported.
        """
        self._review()
        now, limits = asyncio.get_running_loop().time(), dict[Lineage, list[str]]()
        for what, (largest, noted_at) in sorted(self._noted.items(), key=lambda item: len(item[1][0])):
            if now < noted_at + SHOWN_S:
                around = (group for group in limits if len(group) > 1 and largest[: len(group)] == group)
                limits.setdefault(next(around, largest), []).append(what)
        hosts = (self._problem(largest, sorted(resources)) for largest, resources in reversed(limits.items()))
        local = (
            codes.LIMIT_REACHED(sentence, remedy="find out why it needs so many, and reduce its load", subject=what)
            for what, (sentence, noted_at) in self._local.items()
            if now < noted_at + SHOWN_S
        )
        return (*hosts, *local)

    def _problem(self, largest: Lineage, resources: list[str]) -> Problem:
        peers = [name for name in largest if is_peer_name(name)]
        if largest:
            if_it_persists = f"if it persists and nothing on that host explains it, see {GUIDE}"
        else:
            if_it_persists = f"if it persists, start and stop fewer at a time; if none start or stop, see {GUIDE}"
        return codes.SENDS_TOO_MUCH(
            self._sentence(largest, resources),
            remedy=f"this can happen while many hosts or containers start; {if_it_persists}",
            subject=", ".join(resources),
            peers=peers[-1:],
        )

    def _blamed_lineage(self, largest: Lineage) -> Lineage:
        """Return the part of the lineage `largest` to blame for exceeding a shared limit.

        The result ends at the first unproven peer, because the peers after it may be Sybil hosts that it created.
        """
        lineage = tuple(group for group in largest if group != UNPROVEN)
        for length, name in enumerate(lineage[1:], start=2):
            if name in self._lineages.placed and name not in self._lineages.answered:
                return lineage[:length]
        return lineage

    def _sentence(self, largest: Lineage, resources: list[str]) -> str:
        too_much = f"sends too much ({', '.join(resources)})"
        if NO_ADDRESSES in largest:
            return f"{self._without_addresses(largest[1:])} {too_much}, so some of that is ignored"
        names = [self._display_name(PeerName(name)) for name in largest if is_peer_name(name)]
        if not names:
            return f"the mesh as a whole {too_much}, so some of that is ignored"
        who = f"{names[-1]}, which came through {', '.join(names[1:-1])}," if names[1:-1] else names[-1]
        return f"{who} {too_much}, alone or with hosts that got addresses from it, so some of that is ignored"

    def _without_addresses(self, groups: Lineage) -> str:
        """Return the words that identify a host in a problem message when the host owns no mesh addresses.

        The words name the network that the host connects from, or a peer with which it has a control link.
        """
        if not groups or not groups[0]:
            return "a host without addresses"
        if is_peer_name(groups[0]):
            return f"a host without addresses that is linked with {self._display_name(PeerName(groups[0]))}"
        return f"{self._display_name(PeerName(groups[1])) if groups[1:] else 'a host'} at {groups[0]}"

    def _display_name(self, peer: PeerName) -> str:
        return display_name(nickname=self._nickname(peer), name=peer)
