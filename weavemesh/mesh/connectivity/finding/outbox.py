"""Queues the path finder's outputs and matches responses to outstanding checks. This module does no I/O."""

from collections.abc import Callable, Mapping
from random import Random
from typing import NamedTuple

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.events import ConnectivityCheck, PathOutput, SendSignal, SignalMessage
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath
from weavemesh.mesh.connectivity.finding.relay_selection import direct_relays
from weavemesh.mesh.limits.lineages import LineageOf, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts


class _SentCheck(NamedTuple):
    peer: PeerName
    endpoint: Endpoint
    allocate_for: PeerName | None
    sent_at: float


class AnsweredCheck(NamedTuple):
    """A check to which a response has arrived in time."""

    endpoint: Endpoint
    """Where the check was sent."""
    allocate_for: PeerName | None
    """In a request to a relay, the peer at the other end of the path. None in an ordinary check."""
    rtt_s: float


class Outbox:
    """Queues the outputs of the `PathFinder`, and tracks unanswered checks."""

    def __init__(
        self,
        observed_endpoints: Callable[[], tuple[Endpoint, ...]],
        timeouts: SharedTimeouts,
        *,
        nonce: int,
        lineage_of: LineageOf = unrelated,
        rng: Random | None = None,
    ) -> None:
        """Create an empty outbox.

        Each connectivity check carries a nonce. For a check that requests a relay allocation, that nonce is at least
        the argument `nonce` plus the current time in nanoseconds. If `rng` is given, other checks use random nonces, so
        that a peer cannot answer a check that it never received.
        """
        self._observed_endpoints = observed_endpoints
        self._timeouts = timeouts
        self._lineage_of = lineage_of
        self._rng = rng
        self._signals = FairBucket(burst=timing.SIGNALS_MAX, per_second=timing.SIGNALS_PER_SECOND)
        self._first_nonce = nonce
        self._nonce = nonce
        self._checks: dict[int, _SentCheck] = {}
        """The unanswered checks by nonce, oldest first."""
        self._due_signals: dict[PeerName, bool] = {}
        """The peers that are to get a signal, and whether it asks for a reply."""
        self._outputs: list[PathOutput] = []

    def outputs(self) -> list[PathOutput]:
        """Return and clear the queued outputs."""
        outputs, self._outputs = self._outputs, []
        return outputs

    def emit(self, output: PathOutput) -> None:
        """Queue an action for the caller of the `PathFinder` to perform. Use `send_check` for connectivity checks."""
        self._outputs.append(output)

    def send_check(
        self,
        peer: PeerName,
        endpoint: Endpoint,
        now: float,
        *,
        allocate_for: PeerName | None = None,
        uses_relay: bool = False,
    ) -> int:
        """Queue a connectivity check to `peer`, and return its nonce.

        If `allocate_for` is set, the check asks `peer` to act as a relay between this host and the peer `allocate_for`.
        """
        self._forget_old_checks(now)
        self._nonce += 1
        if allocate_for is not None:
            # Relays accept only increasing nonces. Derive them from the clock, because a clone of this machine could
            # overtake a plain counter, and relays would then reject this host's requests.
            self._nonce = max(self._nonce, self._first_nonce + int(now * 1e9))
        nonce = self._nonce
        if allocate_for is None and self._rng is not None:
            nonce = self._rng.getrandbits(64)
        self._checks[nonce] = _SentCheck(peer, endpoint, allocate_for, now)
        self._outputs.append(ConnectivityCheck(peer, endpoint, nonce, allocate_for, uses_relay))
        return nonce

    def match_answer(self, peer: PeerName, nonce: int, now: float) -> AnsweredCheck | None:
        """Match a response to the connectivity check that it answers.

        Return None if no such check was sent to this peer, or if the check has expired or was already answered.
        """
        self._forget_old_checks(now)
        check = self._checks.get(nonce)
        if check is None or check.peer != peer:
            return None
        del self._checks[nonce]
        return AnsweredCheck(check.endpoint, check.allocate_for, now - check.sent_at)

    def _forget_old_checks(self, now: float) -> None:
        """Expire checks that have timed out, so that late responses are ignored."""
        timeout_s = timing.CHECK_TIMEOUT_S * self._timeouts.load_factor()
        while self._checks:
            nonce, oldest = next(iter(self._checks.items()))
            if now <= oldest.sent_at + timeout_s:
                break
            del self._checks[nonce]

    def signal(self, peer: PeerName, *, wants_reply: bool = False) -> None:
        """Ask for a signal to the peer. All requests until `send_signals` share one."""
        self._due_signals[peer] = wants_reply or self._due_signals.get(peer, False)

    def send_signals(self, paths: Mapping[PeerName, PeerPath], now: float) -> None:
        """Queue the requested signals to reachable peers, as far as the rate limit allows."""
        due, self._due_signals = self._due_signals, {}
        for peer, wants_reply in due.items():
            if peer not in paths or not paths[peer].peer.reachable:
                continue
            # A signal costs more while hosts are busy, so that they send fewer.
            if self._signals.take(self._lineage_of(peer), now, count=self._timeouts.load_factor()):
                self._outputs.append(SendSignal(peer, self._describe(paths, peer, wants_reply=wants_reply)))

    def _describe(self, paths: Mapping[PeerName, PeerPath], peer: PeerName, *, wants_reply: bool) -> SignalMessage:
        """Return the whole state of the path to a peer as a signal, since any earlier signal may have been lost."""
        path = paths[peer]
        path_label = None
        if path.history.needs_trials and path.works and path.carrier is not None:
            path_label = path.carrier.label(seen_as=path.checked)
        return SignalMessage(
            endpoints=self._observed_endpoints(),
            relays=direct_relays(paths, exclude=peer, lineage_of=self._lineage_of),
            allocations=path.allocated_relays()[: timing.CONCURRENT_RELAYS_MAX],
            has_no_path=not path.works,
            wants_reply=wants_reply,
            heavy_loss=path.own_loss,
            needs_trials=path.history.needs_trials,
            path_label=path_label,
            step=None if path.trial is None else path.trial.step,
        )
