"""Queues the path finder's outputs and matches responses to outstanding checks. This module does no I/O."""

from collections.abc import Callable, Mapping
from random import Random

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.events import ConnectivityCheck, PathOutput, SendSignal, SignalMessage
from weavemesh.mesh.connectivity.peer_path import PeerPath
from weavemesh.mesh.connectivity.relay_selection import direct_relays
from weavemesh.mesh.limits.lineages import LineageOf, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts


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
        self._lineage_of, self._rng = lineage_of, rng
        self._signals = FairBucket(burst=timing.SIGNALS_MAX, per_second=timing.SIGNALS_PER_SECOND)
        self._observed_endpoints, self._timeouts = observed_endpoints, timeouts
        self._first_nonce = self._nonce = nonce
        self._checks: dict[int, tuple[PeerName, Endpoint, PeerName | None, float]] = {}
        """The recipient, endpoint, `allocate_for` and send time of each unanswered check, by nonce."""
        self._due_signals: dict[PeerName, bool] = {}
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
        nonce = self._rng.getrandbits(64) if self._rng and allocate_for is None else self._nonce
        self._checks[nonce] = (peer, endpoint, allocate_for, now)
        self._outputs.append(ConnectivityCheck(peer, endpoint, nonce, allocate_for, uses_relay))
        return nonce

    def match_answer(self, peer: PeerName, nonce: int, now: float) -> tuple[Endpoint, PeerName | None, float] | None:
        """Match a response to the connectivity check that it answers.

        Return the check's endpoint, its `allocate_for`, and the round-trip time.
        Return None if no such check was sent to this peer, or if the check has expired or was already answered.
        """
        self._forget_old_checks(now)
        peer_asked, endpoint, allocated_for, sent = self._checks.get(nonce, (None, None, None, 0.0))
        if peer_asked != peer or endpoint is None:
            return None
        del self._checks[nonce]
        return endpoint, allocated_for, now - sent

    def _forget_old_checks(self, now: float) -> None:
        """Expire checks that have timed out, so that late responses are ignored."""
        limit_s = timing.ANSWER_TIMEOUT_S * self._timeouts.load_factor()
        while self._checks:
            nonce, (*_, sent) = next(iter(self._checks.items()))
            if now <= sent + limit_s:
                break
            del self._checks[nonce]

    def signal(self, peer: PeerName, *, wants_reply: bool = False) -> None:
        """Ask for a signal to the peer. All requests until `send_signals` share one."""
        self._due_signals[peer] = wants_reply or self._due_signals.get(peer, False)

    def send_signals(self, paths: Mapping[PeerName, PeerPath], now: float) -> None:
        """Queue the requested signals to reachable peers. Each has the whole state, since any may be lost."""
        due, self._due_signals = self._due_signals, {}
        for path in (paths[peer] for peer in due if peer in paths):
            cost = self._timeouts.load_factor()
            if not path.peer.reachable or not self._signals.take(self._lineage_of(path.name), now, count=cost):
                continue
            carrier = path.carrier.label(path.checked) if path.carrier and path.works else ""
            signal = SignalMessage(
                self._observed_endpoints(),
                direct_relays(paths, exclude=path.name, lineage_of=self._lineage_of),
                path.allocated_relays()[: timing.CONCURRENT_RELAYS_MAX],
                has_no_path=not path.works,
                wants_reply=due[path.name],
                loss=path.ongoing_loss(now),
                carrier=carrier if path.needs_trials else None,
                step=path.trial.step if path.trial else None,
            )
            self._outputs.append(SendSignal(path.name, signal))
