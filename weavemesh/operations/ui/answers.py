"""Defines the data that `weavemesh ui` keeps from the responses of the agents that it polls."""

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.access.devices.requests import DeviceStatus
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.problem import Problem
from weavemesh.config.routes import ROUTES_MAX
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.operations.flows.requests import Flows
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.report import StatusReport

HOST_ROUTES_MAX: Final = 2 * ROUTES_MAX
"""Maximum number of routes to read per host, allowing for both its local routes and those of the mesh file."""


class HostAnswer(Struct, frozen=True, kw_only=True):
    """A host's report about itself. If both `flows` and `error` are None, there is no recent response."""

    name: str = ""
    """The name by which `weavemesh ui` refers to the host, such as its ssh destination or Kubernetes node name."""
    peer: str | None = None
    """The host's peer ID, or None while it is unknown."""
    at: float = 0.0
    """Unix time at which the report was generated, according to the host's clock."""
    problems: tuple[Problem, ...] = ()
    silent: frozenset[str] = frozenset()
    """The peers that do not respond to this host."""
    is_cut_off: bool = False
    """True if the host that sent this report gets no response from most of its peers."""
    routes: tuple[RouteStatus, ...] = ()
    container_ids: Mapping[str, str] = {}
    """Maps the ID of each container to its IPv4 address. Only its own host knows a container's ID."""
    flows: Flows | None = None
    error: Problem | None = None
    exit_status: int = 1
    """The exit status that `weavemesh ui` uses if it exits because of `error`."""

    @classmethod
    def from_report(cls, report: StatusReport, flows: Flows) -> "HostAnswer":
        """Extract what `weavemesh ui` displays from a host's status report.

        Full reports are not kept, because each lists every peer, which adds up to 90,000 entries for 300 hosts.
        """
        departed = departed_peers(report.peers, report.ipam)
        others = [peer for peer in report.peers if not peer.ourselves and peer.foremost and peer.name not in departed]
        silent = frozenset(
            peer.name for peer in others if peer.tunnel == "silent" or (peer.tunnel != "live" and not peer.reachable)
        )
        return cls(
            peer=report.agent.name,
            at=report.generated_at,
            problems=report.problems,
            silent=silent,
            is_cut_off=2 * len(silent) > len(others),
            routes=report.routes[:HOST_ROUTES_MAX],
            container_ids={
                pod.container_id: pod.addresses[0]
                for pod in report.pods
                if pod.container_id and pod.addresses and not pod.is_disconnected
            },
            flows=flows,
        )

    def of(self, name: str, peer: str | None) -> "HostAnswer":
        """Return a copy of this response with the host's `name` filled in.

        `peer` is the host's peer name from an earlier response, and is used if this response lacks it.
        """
        return replace(self, name=name, peer=self.peer or peer)


class MeshAnswer(Struct, frozen=True):
    """One host's report about the hosts and pods of the whole mesh."""

    report: StatusReport
    names: tuple[NameStatus, ...]
    remembered: frozenset[str] = frozenset()
    """The peers whose entries in `names` are from an earlier response."""
    expired: frozenset[str] = frozenset()
    """The addresses of the devices whose access has ended."""

    def with_expired(self, devices: Iterable[DeviceStatus]) -> "MeshAnswer":
        """Return a copy of this response that also lists these expired devices, which have no directory entries."""
        hosts = {name.peer: name for name in self.names if name.kind == "host"}
        expired = {
            device.addresses[0]: replace(
                hosts[device.peer],
                name=name,
                kind="container",
                namespace=namespace,
                labels={**device.labels, DEVICE_LABEL: "true"},
                addresses=device.addresses,
            )
            for device in devices
            for namespace, _, name in [device.name.rpartition("/")]
            if device.addresses and device.peer in hosts
        }
        # A stopped agent still has an entry for a device that has expired since.
        others = (name for name in self.names if name.addresses[0] not in expired)
        return replace(self, names=(*others, *expired.values()), expired=frozenset(expired))

    def with_pods_of_unreachable(self, before: "MeshAnswer | None") -> "MeshAnswer":
        """Return a copy of this response, completed with the pods from the earlier response `before` for each host that
        now lists none.

        Agents omit the pods of unreachable hosts, but `weavemesh ui` should still show what was running there.
        """
        missing = {peer.name for peer in self.report.peers} - {name.peer for name in self.names}
        missing -= departed_peers(self.report.peers, self.report.ipam)
        taken = {name.addresses[0] for name in self.names if name.kind != "custom"}
        earlier = before.names if before else ()
        kept = [name for name in earlier if name.peer in missing and name.addresses[0] not in taken]
        return replace(self, names=(*kept, *self.names), remembered=frozenset(name.peer for name in kept))


class Answers(Struct, frozen=True):
    """The latest responses of all polled agents, from which `weavemesh ui` builds its page."""

    mesh: MeshAnswer
    hosts: tuple[HostAnswer, ...]
    is_one: bool
    """True if `weavemesh ui` polls only one host, and therefore shows the mesh as that host sees it."""
    are_nodes: bool = False
    """True if the hosts are Kubernetes nodes that are contacted through kubectl."""
    age_s: float = 0.0
    """The age of the oldest of these responses."""
