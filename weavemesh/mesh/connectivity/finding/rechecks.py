"""Keeps looking for a better network while a direct path works. This module does no I/O.

A private network can come up at any time, and often without a sign on this host: a switch, a firewall rule or the
peer's interface has changed. So it has to be polled. Letting the `search` run on would do that, but its rounds go to
all endpoints and come with signals, and two hosts that share no network would exchange them forever.

A *recheck* is therefore a single check, to an endpoint that may lead over a better network (`networks`). Its response
goes to `choice` like any other. Both ends send them, because each knows only what the other one advertises.
"""

from random import Random

from gossip import FairBucket
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.finding import networks
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath


class Rechecks:
    """Sends the rechecks of all paths, within one rate limit. `PathTable.use` schedules the first one of a path."""

    def __init__(self, table: PathTable, *, jitter: Random) -> None:
        self._table = table
        self._jitter = jitter
        self._checks = FairBucket(burst=timing.RECHECKS_MAX, per_second=timing.RECHECKS_PER_SECOND)

    def send_soon(self, path: PeerPath, now: float) -> None:
        """Look for a better network now, because the addresses of either end have changed."""
        if path.works_directly:
            self._table.touch(path.name)
            path.recheck_at = now

    def came_into_use(self, path: PeerPath, now: float) -> None:
        """End the long interval of an idle tunnel."""
        if path.recheck_at is not None and path.recheck_at > now + timing.RECHECK_INTERVAL_S:
            self.send_soon(path, now)

    def tick(self, path: PeerPath, now: float) -> None:
        if path.recheck_at is None or now < path.recheck_at:
            return
        endpoints = self._promising_endpoints(path)
        if not endpoints:
            path.recheck_at = None
            return
        path.recheck_at = now + self._interval_s(path) * self._jitter.uniform(1.0, timing.ROUND_JITTER_MAX)
        if path.peer.reachable and self._checks.take(self._table.lineage_of(path.name), now, count=len(endpoints)):
            for endpoint in endpoints:
                self._table.outbox.send_check(path.name, endpoint, now)

    def _promising_endpoints(self, path: PeerPath) -> list[Endpoint]:
        """Return the endpoints that are known or expected to lead over a better network, the best first."""
        if not path.works_directly or path.endpoint is None:
            return []
        current = self._table.network_of(path, path.endpoint)
        promising = {}
        for endpoint in (*path.peer.advertised, *path.peer.own):
            # The last response may be older than an address of this host, so it does not overrule the expectation.
            expected = networks.expected_network(self._table.own, path.peer, endpoint)
            network = min(expected, self._table.network_of(path, endpoint))
            if network < current and endpoint != path.endpoint:
                promising[endpoint] = network
        best_first = sorted(promising, key=lambda endpoint: promising[endpoint])
        return best_first[: timing.RECHECKED_ENDPOINTS_MAX]

    def _interval_s(self, path: PeerPath) -> float:
        if path.name in self._table.used:
            return timing.RECHECK_INTERVAL_S
        idle_s = min(len(self._table.paths) * timing.IDLE_RECHECK_S_PER_PEER, timing.IDLE_RECHECK_INTERVAL_S_MAX)
        return max(timing.RECHECK_INTERVAL_S, idle_s)
