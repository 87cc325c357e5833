"""State of the path to one peer, as `path_finder` keeps it."""

from collections.abc import Collection
from math import inf

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.connectivity.events import DIRECT, PathView
from weavemesh.connectivity.timing import REFRESH_INTERVAL_S, REFRESH_WITHOUT_NAT_S, URGENT_S
from weavemesh.peers.peer import PathPeer

CANDIDATES_MAX = 10
"""Endpoints that are checked in one round."""
LEARNED_MAX = 6
"""Endpoints from which a peer has sent checks, or which it has signalled. The newest are kept."""
FAILED_RELAYS_MAX = 8


class RelayAllocation(Struct):
    """Our allocation at a relay, for packets to and from one peer."""

    endpoint: Endpoint
    started_at: float
    next_at: float
    answered_at: float | None = None
    both_allocated: bool = False


class PeerPath(Struct):
    """The path to one peer, and the search for a better one."""

    peer: PathPeer
    via: str | None = None
    endpoint: Endpoint | None = None
    since: float | None = None
    silent_since: float | None = None
    """Since when the path is in doubt; None while it works, and before it was used."""
    proven_at: float = -inf
    """When the path in use last carried packets in both directions."""
    learned: dict[Endpoint, float] = field(default_factory=dict)
    """Endpoints that were learned from checks and signals, with their time; the newest last."""
    rtt: dict[Endpoint, float] = field(default_factory=dict)
    """Round-trip times in seconds of endpoints that have answered."""
    checked: tuple[Endpoint, ...] = ()
    """The last endpoints that have answered a check: the peer receives packets there."""
    has_answered: bool = False
    """The tunnel has answered a probe."""
    round: int = 0
    is_waiting: bool = False
    """The next round waits for its turn. Before the first path, the signal and the relay wait with it."""
    next_round_at: float = inf
    next_search_at: float = inf
    searching_since: float = inf
    backoff_s: float = 0.0
    refresh_at: float = inf
    """When to check the endpoint in use again, so that NATs keep their mappings."""
    has_nat: bool = True
    """There may be a NAT in front of one of the two ends."""
    reapply_at: tuple[float, ...] = ()
    """When to set the endpoint again: late packets from the old path may have changed it."""
    triggered_check_at: float = -inf
    """The next check from a known endpoint triggers a check in return only after this time."""
    signal_at: float = inf
    """When to signal the peer, if no path was found by then."""
    signalled_at: float = -inf
    announced_relays: dict[PeerName, float] | None = None
    """Relays that the peer reaches directly, with round-trip times in seconds; None before its first signal."""
    allocations: dict[PeerName, RelayAllocation] = field(default_factory=dict)
    avoided_until: dict[PeerName, float] = field(default_factory=dict)
    """Relays that did not work for this peer, and until when they are not tried again."""
    failed_relays: tuple[tuple[PeerName, float], ...] = ()
    """The last relays that have failed, with the time."""
    relay_at: float = inf
    """When to choose a relay, if there is no direct path by then."""

    @property
    def is_direct(self) -> bool:
        """A direct path is in use and not in doubt."""
        return self.via == DIRECT and self.silent_since is None

    @property
    def is_relayed(self) -> bool:
        """A relay is in use and not in doubt."""
        return self.via is not None and self.via != DIRECT and self.silent_since is None

    @property
    def is_held(self) -> bool:
        """No signal is sent and no relay is chosen, because the endpoints of the peer come first."""
        return self.is_waiting and self.via is None and self.round == 0

    def is_urgent(self, now: float) -> bool:
        """A path is in use, or failed a moment ago."""
        return self.via is not None and (self.silent_since is None or now - self.silent_since < URGENT_S)

    @property
    def refresh_interval_s(self) -> float:
        """Between two checks of the direct path in use."""
        return REFRESH_INTERVAL_S if self.has_nat else REFRESH_WITHOUT_NAT_S

    def candidates(self) -> list[Endpoint]:
        """Endpoints to check, the most likely first: the one in use, the learned ones, then those that the peer
        publishes.
        """
        used = [self.endpoint] if self.via == DIRECT and self.endpoint else []
        newest = list(reversed(self.learned))
        return list(dict.fromkeys((*used, *newest, *self.peer.endpoints[:CANDIDATES_MAX])))[:CANDIDATES_MAX]

    def adopt(self, endpoint: Endpoint, now: float) -> None:
        """Use this direct path, and end the search."""
        if (self.via, self.endpoint) != (DIRECT, endpoint):
            self.via, self.endpoint, self.since = DIRECT, endpoint, now
        self.end_search()
        self.refresh_at = now + self.refresh_interval_s

    def end_search(self) -> None:
        """Send no more checks and signals, and choose no relay."""
        self.next_round_at = self.next_search_at = self.relay_at = self.signal_at = self.searching_since = inf
        self.backoff_s, self.is_waiting = 0.0, False

    def postpone_refresh(self, endpoint: Endpoint, now: float) -> None:
        """Packets went both ways, so firewalls keep the flow of the path in use without a check.

        Behind a NAT the check is still needed: it shows whether the NAT still gives us the same address.
        """
        if self.is_direct and endpoint == self.endpoint and not self.has_nat:
            self.refresh_at = max(self.refresh_at, now + REFRESH_WITHOUT_NAT_S)

    def recover(self, now: float) -> None:
        """The path in use works again. Keep the allocation at its relay."""
        self.silent_since = None
        if self.via is not None and self.via != DIRECT and self.endpoint is not None:
            relay = PeerName(self.via)
            self.avoided_until.pop(relay, None)
            self.failed_relays = tuple(failure for failure in self.failed_relays if failure[0] != relay)
            self.allocations.setdefault(relay, RelayAllocation(self.endpoint, started_at=now, next_at=now))

    def learn(self, endpoint: Endpoint, now: float) -> bool:
        """Remember an endpoint at which the peer may be reached; True if it was unknown."""
        is_new = endpoint not in self.learned and endpoint not in self.peer.endpoints
        self.learned.pop(endpoint, None)
        self.learned[endpoint] = now
        while len(self.learned) > LEARNED_MAX:
            del self.learned[next(iter(self.learned))]
        return is_new

    def note_answer(self, endpoint: Endpoint, rtt_s: float) -> None:
        """A check to this endpoint was answered."""
        self.checked = (endpoint, *(other for other in self.checked if other != endpoint))[:LEARNED_MAX]
        self.rtt = {other: rtt for other, rtt in self.rtt.items() if other in self.checked or other == self.endpoint}
        self.rtt[endpoint] = rtt_s

    def avoid(self, relay: PeerName, now: float, *, for_s: float) -> None:
        """Do not try this relay for some time."""
        self.avoided_until = {other: until for other, until in self.avoided_until.items() if until > now}
        self.avoided_until[relay] = now + for_s

    def note_failure(self, relay: PeerName, now: float) -> None:
        """This relay has not forwarded."""
        others = (failure for failure in self.failed_relays if failure[0] != relay)
        self.failed_relays = ((relay, now), *others)[:FAILED_RELAYS_MAX]

    def allocated_relays(self) -> tuple[PeerName, ...]:
        """Relays at which we have an allocation for this peer: the one in use, then the newest."""
        newest_first = reversed(self.allocations)
        return tuple(sorted(newest_first, key=lambda relay: relay != self.via))

    def direct_rtt(self) -> float | None:
        """Round-trip time in seconds of the direct path in use; None without one."""
        return self.rtt.get(self.endpoint) if self.endpoint is not None and self.is_direct else None

    def view(self, own: Collection[IPAddress]) -> PathView:
        """What `status` shows of it. `own` are the addresses of this host; empty while they are unknown."""
        if self.is_direct:
            return PathView(DIRECT, self.endpoint, self.since)
        tried = tuple(self.candidates())
        return PathView(self.via, self.endpoint, self.since, tried, self._why_not_direct(tried, own))

    def _why_not_direct(self, tried: tuple[Endpoint, ...], own: Collection[IPAddress]) -> str:
        if self.via == DIRECT:
            return "the direct path no longer answers"
        if not tried:
            return "it announces no endpoint, and has not reached this host"
        versions = {endpoint.address.version for endpoint in tried}
        if own and versions.isdisjoint(address.version for address in own):
            version = versions.pop()
            return f"it has only IPv{version} endpoints, and this host has no IPv{version}"
        shown = ", ".join(endpoint.text() for endpoint in tried[:4])
        return f"no answer from {shown}{' and others' if len(tried) > 4 else ''}"

    def deadline(self) -> float:
        """When to act next."""
        soonest = min(self.next_search_at, self.refresh_at, inf if self.is_waiting else self.next_round_at)
        if not self.is_held:
            soonest = min(soonest, self.relay_at, self.signal_at)
        if self.reapply_at:
            soonest = min(soonest, self.reapply_at[0])
        for allocation in self.allocations.values():
            soonest = min(soonest, allocation.next_at)
        return soonest
