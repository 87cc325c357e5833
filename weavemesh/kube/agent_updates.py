"""Applies pods, nodes, network policies and the objects that policies refer to, as the API server has them.

The API server knows about a pod before the kubelet creates it, so the agent usually has a pod's labels before the pod
gets an address. Work that grows with the cluster is done in a thread, so that it does not stall the event loop.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.agent.node_services import NodeServices
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.logs import Event, FailureLog
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.config.agent_config import DEFAULT_PORT
from weavemesh.containers.pods.codes import CNI_PLUGIN_MISSING
from weavemesh.kube import ranges
from weavemesh.kube.api_server_check import Facts
from weavemesh.kube.cluster_api import Forbidden, permission_missing, remedy_for
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.exports import with_exports
from weavemesh.kube.host_ports import RunningHostPorts
from weavemesh.kube.node import ADDRESS, Node, WatchedNode
from weavemesh.kube.policy import PolicyTexts, mentioned
from weavemesh.mesh.directory.model import PodDetails, usable_labels
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.operations.status.codes import EXPORTS_OUTDATED
from weavemesh.policy.codes import POLICIES_OUTDATED
from weavemesh.policy.requests import NodeDetails
from weavemesh.policy.sources import Source

DEBOUNCE_S: Final = 0.02
"""Delay that batches changes into one update, because `kubectl apply` often creates many objects."""
_LABELS: Final = msgspec.json.Decoder(dict[str, str])


class NodeSetup(Struct, frozen=True, kw_only=True):
    """Facts about this node that the agent needs to report problems with the cluster."""

    ranges: tuple[IPNetwork, ...] = ()
    """The address ranges of the mesh."""
    node_networks: tuple[IPNetwork, ...] = ()
    namespace: str = "weavemesh"
    """The namespace of the agent's pod."""
    port: int = DEFAULT_PORT
    """The port of control links."""
    api_server: str = ""
    """The name or address at which this node reaches the API server."""
    api_service: str = ""
    """The address of the Service `kubernetes`, at which pods reach the API server."""
    missing_plugins: Collection[str] = ()
    """The standard CNI plugins that this node's configuration lacks."""

    @property
    def api_addresses(self) -> tuple[str, str]:
        return self.api_server, self.api_service


class AgentUpdates:
    """Keeps the agent's services up to date with this node's pods, and with all policies, namespaces and nodes."""

    def __init__(self, node: str, *, setup: NodeSetup, watch: ClusterWatch, agent: NodeServices) -> None:
        self._node, self._setup, self._watch, self._agent = node, setup, watch, agent
        self._reconciler = Reconciler(self._apply, delay=partial(asyncio.sleep, DEBOUNCE_S))
        watch.changed.watch(self._reconciler.wake)
        self._host_ports: RunningHostPorts | None = None
        if "portmap" in setup.missing_plugins:
            self._host_ports = RunningHostPorts(watch=watch, directory=agent.directory, kernel=agent.kernel)
        self._failures = FailureLog(Event.CLUSTER_FAILED)
        self._texts: PolicyTexts | None = None
        self._collision: Problem | None = None
        self._applied_pods: tuple[PodDetails, ...] | None = None
        self._applied_policies: Source | None = None
        """None if the last attempt has failed, too, because the agent may have stored those policies anyway."""
        self._has_applied_policies = False
        self._applied_nodes: Mapping[str, Node] | None = None
        self._api_servers = ranges.ApiServers()
        self._applied_cluster: ClusterNodes | None = None

    @property
    def has_policies(self) -> bool:
        """Whether the agent has the cluster's policies and the node list that it needs to enforce them."""
        return self._has_applied_policies and self._applied_nodes is not None

    async def run(self) -> None:
        """Apply each change until cancelled. An update that fails is retried."""
        loops = [self._reconciler.run]
        if self._host_ports is not None:
            loops.append(self._host_ports.run)
        await supervision.supervise(*loops)

    def policy_obstacle(self) -> Problem | None:
        """Return why the policies do not arrive, or None if no request has failed repeatedly."""
        return self._policies_outdated() or self._resolvers_unknown()

    def problems(self) -> Iterator[Problem]:
        """Yield the current problems with the API server and its objects."""
        yield from filter(None, (self._policies_outdated(), self._exports_outdated()))
        yield from self._watch.policy_versions.problems
        yield from filter(None, (self._resolvers_unknown(), self._collision, self._watch.api_server_check.problem))
        if (refusal := self._watch.service_ranges_refusal) is not None:
            yield permission_missing("list the Service ranges", refusal)
        yield from self._bandwidth_unlimited()
        yield from self._host_ports.problems if self._host_ports else ()
        if own := (self._applied_nodes or {}).get(self._node):
            yield from filter(None, [own.endpoint_problem()])

    async def _apply(self) -> list[Problem]:
        """Apply all that has changed. Policies that the kernel rejects do not hold up the nodes."""
        failures = []
        for update in (self._apply_pods_and_policies, self._apply_nodes):
            try:
                await update()
            except UserError as error:
                self._failures.failed(f"the agent: {error}")
                failures.append(error.problem)
        if not failures:
            self._failures.succeeded()
        return failures

    async def _apply_pods_and_policies(self) -> None:
        """The pods come first, because they must have the labels by which the policies select them."""
        pods, policies = await asyncio.to_thread(self._pods_and_policies)
        if pods is not None and pods != self._applied_pods:
            self._applied_pods = None
            await self._agent.directory.set_pods(pods)
            self._applied_pods = pods
        if policies is not None:
            self._applied_policies = None
            await self._agent.policy.set_cluster_policies(policies)
            self._applied_policies, self._has_applied_policies = policies, True

    def _pods_and_policies(self) -> tuple[tuple[PodDetails, ...] | None, Source | None]:
        """Return this node's pods if they are known, and the policies if they are known and have changed."""
        texts = self._all_policies()
        policies = None if texts is None else self._policy_source(texts)
        return self._pods(texts), None if policies == self._applied_policies else policies

    def _pods(self, policies: PolicyTexts | None) -> tuple[PodDetails, ...] | None:
        pods, exports = self._watch.pods.objects, self._watch.exports.objects
        if pods is None:
            return None
        by_uid = {pod.uid: pod.details for pod in pods}
        details = by_uid.values() if exports is None else with_exports(by_uid, exports)
        unused = () if policies is None else policies.unused_labels
        return tuple(_without_labels(pod, unused) for pod in details)

    async def _apply_nodes(self) -> None:
        watched, service_ranges = self._watch.nodes.objects, self._watch.service_ranges
        # The first nodes come with the Service ranges and the API servers, unless those cannot be listed.
        if watched is None or service_ranges is None:
            return
        # An API server removes itself from the slice while it restarts, so the last known ones are kept.
        listed = (servers for servers in self._watch.api_servers.objects or () if servers.addresses)
        api_servers = next(listed, self._api_servers)
        nodes = {entry.node.name: entry.node for entry in watched}
        cluster = ClusterNodes(
            nodes={entry.node.name: entry.addresses for entry in watched},
            service_ranges=service_ranges,
            api_servers=api_servers.addresses,
            api_port=api_servers.port,
            api_service=self._setup.api_service,
        )
        if (nodes, cluster) == (self._applied_nodes, self._applied_cluster):
            return
        self._agent.nodes.set_nodes(cluster)
        if self._node in nodes and (place := nodes[self._node].place()) != self._agent.mesh.own.place:
            self._agent.mesh.publish(place=place)
        self._collision = await asyncio.to_thread(self._find_collision, nodes)
        self._applied_nodes, self._applied_cluster, self._api_servers = nodes, cluster, api_servers
        self._watch.api_server_check.facts = Facts(
            node=self._node,
            mesh_addresses=tuple(_mesh_addresses(nodes[self._node])) if self._node in nodes else (),
            cluster=cluster,
            ranges=self._setup.ranges,
            node_networks=self._setup.node_networks,
            namespace=self._setup.namespace,
        )

    def _find_collision(self, nodes: Mapping[str, Node]) -> Problem | None:
        """Return a problem if the mesh's ranges contain an address of a node or of the API server."""
        # If the nodes that were applied last had no such address, only the changed ones can have one.
        harmless = self._applied_nodes if self._applied_nodes and self._collision is None else {}
        changed = (node for name, node in nodes.items() if node != harmless.get(name))
        used = list(ranges.used_by_nodes(changed, api_addresses=self._setup.api_addresses))
        return ranges.collision_problem(self._setup.ranges, used)

    def _bandwidth_unlimited(self) -> Iterator[Problem]:
        pods = self._watch.pods.objects if "bandwidth" in self._setup.missing_plugins else None
        limited = (pod.details for pod in pods or () if pod.limits_bandwidth and not pod.details.is_finished)
        if display_names := sorted(f"{pod.namespace}/{pod.name}" for pod in limited):
            yield CNI_PLUGIN_MISSING(
                "this node lacks the CNI plugin bandwidth, so bandwidth annotations of pods have no effect: "
                f"{abridged(display_names, at_most=1)}",
                remedy="install the standard CNI plugins on it, then restart the agent's pod and those pods",
                subject="bandwidth",
            )

    def _policy_source(self, policies: PolicyTexts) -> Source | None:
        """Return the policies and the objects to which they refer.

        Return None until all of the referenced objects are known, so that no rule is enforced with incomplete data.
        """
        dns, namespaces = self._watch.resolvers, self._watch.namespaces.objects
        if policies.names_domains:
            dns.needed.set()
        else:
            dns.needed.clear()
        nodes = self._watch.nodes.objects if policies.for_nodes else ()
        resolvers = dns.addresses if policies.names_domains else dns.addresses or ()
        if namespaces is None or nodes is None or resolvers is None:
            return None
        return Source(
            objects=tuple(map(msgspec.Raw, policies.objects)),
            namespaces=dict(namespaces),
            nodes=_node_details(nodes, policies.for_nodes),
            resolvers=resolvers,
        )

    def _resolvers_unknown(self) -> Problem | None:
        return self._watch.resolvers.problem() if self._watch.resolvers.needed.is_set() else None

    def _policies_outdated(self) -> Problem | None:
        """Return a problem if policies or labels are stale because a watch is failing.

        If several watches are failing, only the first is reported, because they usually have the same cause.
        """
        watch = self._watch
        informers = (watch.policies, watch.cluster_policies, watch.namespaces, watch.pods)
        failure = next(filter(None, (informer.failure for informer in informers)), None)
        if failure is None and self._texts is not None and self._texts.for_nodes:
            failure = watch.nodes.failure
        if failure is None:
            return None
        sentence = f"changes of network policies and labels do not arrive from the API server: {failure}"
        return POLICIES_OUTDATED(sentence, remedy=remedy_for(failure))

    def _exports_outdated(self) -> Problem | None:
        """Return a problem if watching the Services that are labelled for export to the mesh is failing.

        An outage is not reported while no such Service is known. A missing permission always is.
        """
        failure = self._watch.exports.failure
        if failure is None or not (self._watch.exports.objects or isinstance(failure, Forbidden)):
            return None
        sentence = f"changes of the exported Services do not arrive from the API server: {failure}"
        return EXPORTS_OUTDATED(sentence, remedy=remedy_for(failure))

    def _all_policies(self) -> PolicyTexts | None:
        """Return all NetworkPolicies and ClusterNetworkPolicies, or None until both kinds have been listed."""
        policies, cluster_policies = self._watch.policies.objects, self._watch.cluster_policies.objects
        if policies is None or cluster_policies is None:
            return None
        objects = (*policies, *cluster_policies)
        if self._texts is None or objects != self._texts.objects:
            self._texts = PolicyTexts(objects)
        return self._texts


def _without_labels(pod: PodDetails, unused: Collection[str]) -> PodDetails:
    return replace(pod, labels={key: value for key, value in pod.labels.items() if key not in unused})


def _mesh_addresses(node: Node) -> Iterator[IPAddress]:
    for text in (node.annotation(ADDRESS) or "").split(","):
        with suppress(ValueError):
            yield ip_address(text)


def _node_details(nodes: Collection[WatchedNode], policies: Collection[bytes]) -> dict[str, NodeDetails]:
    """Return the details of each node, by name.

    Only the labels that a policy mentions are included, so that changes to other labels cause no update.
    """
    labels = [_LABELS.decode(watched.labels) for watched in nodes]
    used = mentioned({key for of_node in labels for key in of_node}, policies)
    return {
        watched.node.name: NodeDetails(
            labels=usable_labels({key: value for key, value in of_node.items() if key in used}),
            addresses=watched.addresses.addresses,
            peer=watched.addresses.peer,
        )
        for watched, of_node in zip(nodes, labels, strict=True)
    }
