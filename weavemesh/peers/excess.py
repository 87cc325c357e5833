"""Names the hosts that send more than their share of a limit, for `status` and the log."""

import asyncio
from collections.abc import Callable
from logging import WARNING
from typing import Final

from gossip import NO_ADDRESSES, Lineage, PeerName, is_peer_name
from weavemesh.base.logs import Event, log

SHOWN_S: Final = 30.0
"""After the last time that a limit has refused something."""
GUIDE: Final = "docs/guides/compromised-host.md"


class Excess:
    """The largest user of each limit that was full lately."""

    def __init__(self, nickname: Callable[[PeerName], str | None]) -> None:
        self._nickname = nickname
        self._noted: dict[str, tuple[Lineage, float]] = {}

    def note(self, largest: Lineage, what: str) -> None:
        """A limit has refused something. `what` is what it limits, in the plural. `largest` is its largest user."""
        now = asyncio.get_running_loop().time()
        if what not in self._noted or now >= self._noted[what][1] + SHOWN_S:
            log(WARNING, Event.LIMIT_REACHED, limit=what, largest=self._who(largest))
        self._noted[what] = largest, now

    @property
    def failures(self) -> tuple[str, ...]:
        """Current problems, as sentences with the remedy."""
        now, limits = asyncio.get_running_loop().time(), dict[str, list[str]]()
        for what, (largest, noted_at) in sorted(self._noted.items()):
            if now < noted_at + SHOWN_S:
                limits.setdefault(self._who(largest), []).append(what)
        return tuple(
            f"too many {', '.join(whats)} come from {who}, so some of them are ignored; "
            f"if a host is compromised, exclude it as {GUIDE} describes"
            for who, whats in limits.items()
        )

    def _who(self, lineage: Lineage) -> str:
        names = [self._title(PeerName(name)) for name in lineage if is_peer_name(name)]
        if not names:
            return "hosts without addresses" if NO_ADDRESSES in lineage else "all hosts together"
        through = f" (its addresses came through {', '.join(names[1:-1])})" if names[1:-1] else ""
        return f"{names[-1]}{through} or from hosts that got addresses from it"

    def _title(self, peer: PeerName) -> str:
        nickname = self._nickname(peer)
        return f"{peer}({nickname})" if nickname else peer
