"""Turns the requests of a run into figures and a timeline."""

from collections import defaultdict
from dataclasses import dataclass

from tests.bench.apps.clients import Client, Lookups
from tests.bench.apps.disturbances import Disturbances

STALL_S = 1


@dataclass
class Run:
    began: float
    ended: float
    clients: list[Client]
    disturbances: Disturbances
    elections: int
    lost_streams: int

    @property
    def broken_connections(self):
        return self.lost_streams + sum(client.broken_connections for client in self.clients)

    def meets_targets(self):
        has_failures = any(request.error for request in self._requests(self.clients, agent_ran=True))
        return not (has_failures or self.broken_connections or self.elections)

    def figures(self):
        lookups = [client for client in self.clients if isinstance(client, Lookups)]
        programs = [client for client in self.clients if client not in lookups]
        figures = {
            "duration": f"{self.ended - self.began:.0f} s",
            "containers that came and went": len(self.disturbances.new_clients),
            "requests": sum(len(client.requests) for client in programs),
            "lookups": sum(len(client.requests) for client in lookups),
        }
        for label, clients, counts in (
            ("failed requests", programs, lambda request: bool(request.error)),
            ("failed lookups", lookups, lambda request: bool(request.error)),
            (f"lookups stalled over {STALL_S} s", lookups, lambda request: request.duration_s > STALL_S),
        ):
            for agent_ran, state in ((True, "running"), (False, "not running")):
                figures[f"{label}, own agent {state}"] = sum(map(counts, self._requests(clients, agent_ran=agent_ran)))
        figures["broken established connections"] = self.broken_connections
        figures["leader elections"] = self.elections
        durations = defaultdict(list)
        for client in self.clients:
            durations[client.kind] += [request.duration_s for request in client.requests]
        return figures | {f"longest stall: {kind}": f"{max(times):.2f} s" for kind, times in durations.items()}

    def timeline(self):
        """Return a line for each step, and for the failures and stalls of each client that began during it."""
        groups, events = defaultdict(list), list(self.disturbances.steps)
        for client in self.clients:
            for request in client.requests:
                if request.error or request.duration_s > STALL_S:
                    step = sum(began <= request.began for began, _ in self.disturbances.steps)
                    groups[client, step, request.error or "stalled"].append(request)
        for (client, _, outcome), requests in groups.items():
            longest_s = max(request.duration_s for request in requests)
            text = f"  {client.host.name}, {client.kind}: {outcome} ({len(requests)}, up to {longest_s:.1f} s)"
            events.append((min(request.began for request in requests), text))
        return "".join(f"{moment - self.began:6.1f} s  {text}\n" for moment, text in sorted(events))

    def _requests(self, clients, *, agent_ran):
        for client in clients:
            for request in client.requests:
                if self.disturbances.agent_ran(client.host, request) == agent_ran:
                    yield request
