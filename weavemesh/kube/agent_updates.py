"""Forwards pods, nodes, network policies and the objects that policies refer to from the API server to the agent.

The API server knows about a pod before the kubelet creates it, so the agent usually has a pod's labels before the pod
gets an address.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.logs import Event, FailureLog
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.config.agent_config import DEFAULT_PORT
from weavemesh.containers.cni.installation import CHAINED_PLUGINS
from weavemesh.containers.pods.codes import CNI_PLUGIN_MISSING
from weavemesh.kube import cluster_api, ranges
from weavemesh.kube.api_server_check import ApiServerCheck, Facts
from weavemesh.kube.exports import EXPORTED_SLICES, read_export, with_exports
from weavemesh.kube.informer import Informer
from weavemesh.kube.node import ADDRESS, Node, WatchedNode, read_watched_node
from weavemesh.kube.pod import read_pod
from weavemesh.kube.policy import (
    PolicyTexts,
    mentioned,
    read_cluster_network_policy,
    read_namespace,
    read_network_policy,
)
from weavemesh.kube.policy_versions import PolicyVersions
from weavemesh.kube.resolvers import Resolvers
from weavemesh.mesh.directory.model import PodDetails, usable_labels
from weavemesh.mesh.directory.requests import SET_NODES, SET_PODS, NodesRequest, PodsRequest
from weavemesh.operations.status.codes import EXPORTS_OUTDATED
from weavemesh.policy import requests
from weavemesh.policy.codes import POLICIES_OUTDATED

DEBOUNCE_S: Final = 0.02
"""Delay that batches changes into one request, because `kubectl apply` often creates many objects."""
RETRY_S: Final = 1.0
_LABELS: Final = msgspec.json.Decoder(dict[str, str])


class NodeSetup(Struct, frozen=True, kw_only=True):
    """Facts about this node that are the agent needs to report problems with the cluster."""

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
    """The standard CNI plugins that are not installed on this node."""

    @property
    def api_addresses(self) -> tuple[str, str]:
        return self.api_server, self.api_service


class AgentUpdates:
    """Watches one node's pods and all policies, namespaces and nodes, and sends changes to the agent."""

    def __init__(
        self,
        node: str,
        *,
        setup: NodeSetup,
        connected: Callable[[], cluster_api.Cluster],
        agent: ApiClient,
        on_nodes: Callable[[], None] = lambda: None,
    ) -> None:
        """Prepare to watch the API server for the node `node`, and to send changes to `agent`.

        `connected` returns the API server client or raises ClusterError. `on_nodes` is called when the cluster's nodes
        change.
        """
        self._node, self._setup, self._agent, self._on_nodes = node, setup, agent, on_nodes
        self._changed = threading.Event()
        changed = self._changed.set
        self._pods = Informer(cluster_api.pods_on(node), read_pod, connected, changed)
        self._policies = Informer(cluster_api.NETWORK_POLICIES, read_network_policy, connected, changed)
        self._cluster_policies = Informer(
            cluster_api.CLUSTER_NETWORK_POLICIES, read_cluster_network_policy, connected, changed
        )
        self._policy_versions = PolicyVersions(connected, changed, informer=self._cluster_policies)
        self._namespaces = Informer(cluster_api.NAMESPACES, read_namespace, connected, changed)
        self._nodes = Informer(cluster_api.NODES, read_watched_node, connected, self._nodes_changed)
        self._exports = Informer(EXPORTED_SLICES, partial(read_export, node=node), connected, changed)
        self._api_servers = Informer(ranges.API_SERVER_SLICES, ranges.read_api_servers, connected, changed)
        self._sent_api_servers = ranges.ApiServers()
        self._check_facts: Facts | None = None
        self._api_server_check = ApiServerCheck(lambda: self._check_facts, connected, changed)
        self._texts: PolicyTexts | None = None
        self._connected = connected
        self._service_ranges: tuple[str, ...] | None = None
        self._resolvers = Resolvers(connected, changed)
        self._sent_failures = requests.ClusterFailuresRequest()
        self._sent_nodes: Mapping[str, Node] | None = None
        self._collision: Problem | None = None
        self._sent_pods: PodsRequest | None = None
        self._sent_policies: requests.ClusterPoliciesRequest | None = None
        self._must_resend_policies = False
        """True if the last request that sent policies to the agent failed. The agent may have stored them anyway, so
        its current policies are unknown and must be sent again.
        """

    @property
    def threads(self) -> Mapping[str, Callable[[], None]]:
        """The functions that the caller must run in separate threads, by thread name."""
        return {
            "pods": self._pods.run,
            "policies": self._policies.run,
            "cluster-policies": self._cluster_policies.run,
            "policy-versions": self._policy_versions.run,
            "namespaces": self._namespaces.run,
            "nodes": self._nodes.run,
            "exports": self._exports.run,
            "resolvers": self._resolvers.run,
            "updates": self._run,
            "api-servers": self._api_servers.run,
            "api-server-check": self._api_server_check.run,
        }

    @property
    def has_policies(self) -> bool:
        """Whether the agent has received the cluster's policies and the node list that it needs to enforce them."""
        return self._sent_policies is not None and self._sent_nodes is not None

    def policy_obstacle(self) -> Problem | None:
        """Return why the policies do not arrive, or None if no request has failed repeatedly."""
        return self._policies_outdated() or (self._resolvers.problem() if self._resolvers.needed.is_set() else None)

    def nodes(self) -> tuple[Node, ...] | None:
        """Return all nodes, or None if they have not been listed yet."""
        return None if (watched := self._nodes.objects) is None else tuple(entry.node for entry in watched)

    def _nodes_changed(self) -> None:
        self._cluster_policies.node_count = len(self._nodes.objects or ())
        self._on_nodes()
        self._changed.set()

    def _run(self) -> None:
        failures = FailureLog(Event.CLUSTER_FAILED)
        while True:
            self._changed.wait()
            time.sleep(DEBOUNCE_S)
            self._changed.clear()
            try:
                self._send()
                failures.succeeded()
            except UserError as error:
                # Try again later, because the failure may be temporary. For example, the agent may still be starting.
                failures.failed(f"the agent: {error}")
                self._changed.set()
                time.sleep(RETRY_S)

    def _send(self) -> None:
        """Send the agent everything that has changed since the last call. Raises UserError if a request fails."""
        policies = self._all_policies()
        self._send_pods(policies)
        request = None if policies is None else self._policies_request(policies)
        if request is not None and (request != self._sent_policies or self._must_resend_policies):
            self._must_resend_policies = True
            self._agent.ask(requests.SET_CLUSTER_POLICIES, request)
            self._sent_policies, self._must_resend_policies = request, False
        self._send_nodes()
        problems = (
            self._policies_outdated(),
            self._exports_outdated(),
            *self._policy_versions.problems,
            self._resolvers.problem() if self._resolvers.needed.is_set() else None,
            self._collision,
            self._api_server_check.problem,
            *self._missing_plugins(),
        )
        if (failures := requests.ClusterFailuresRequest(problems=tuple(filter(None, problems)))) != self._sent_failures:
            self._agent.ask(requests.SET_CLUSTER_FAILURES, failures)
            self._sent_failures = failures

    def _send_pods(self, policies: PolicyTexts | None) -> None:
        if self._pods.objects is None:
            return
        by_uid, exports = {pod.uid: pod.details for pod in self._pods.objects}, self._exports.objects
        details = by_uid.values() if exports is None else with_exports(by_uid, exports)
        unused = () if policies is None else policies.unused_labels
        pods = PodsRequest(pods=tuple(_without_labels(pod, unused) for pod in details))
        if pods != self._sent_pods:
            self._agent.ask(SET_PODS, pods)
            self._sent_pods = pods

    def _send_nodes(self) -> None:
        watched = self._nodes.objects
        if watched is None:
            return
        nodes = {entry.node.name: entry.node for entry in watched}
        if self._sent_nodes is None:
            # The first request includes the API servers, unless they cannot be listed, as with an older manifest.
            self._api_servers.tried.wait(cluster_api.ANSWER_TIMEOUT_S)
        # An API server removes itself from the slice while it restarts, so the last known ones are kept.
        listed = (servers for servers in self._api_servers.objects or () if servers.addresses)
        api_servers = next(listed, self._sent_api_servers)
        if (nodes, api_servers) == (self._sent_nodes, self._sent_api_servers):
            return
        if self._service_ranges is None:
            with suppress(cluster_api.ClusterError):
                self._service_ranges = tuple(map(str, ranges.service_ranges(self._connected())))
        request = NodesRequest(
            nodes={entry.node.name: entry.addresses for entry in watched},
            service_ranges=self._service_ranges or (),
            api_servers=api_servers.addresses,
            api_port=api_servers.port,
            api_service=self._setup.api_service,
        )
        self._agent.ask(SET_NODES, request)
        self._collision = self._find_collision(nodes)
        self._sent_nodes, self._sent_api_servers = nodes, api_servers
        self._check_facts = Facts(
            node=self._node,
            mesh_addresses=tuple(_mesh_addresses(nodes[self._node])) if self._node in nodes else (),
            cluster=request,
            ranges=self._setup.ranges,
            node_networks=self._setup.node_networks,
            namespace=self._setup.namespace,
        )

    def _find_collision(self, nodes: Mapping[str, Node]) -> Problem | None:
        """Return a problem if the mesh's ranges contain an address of a node or of the API server."""
        # If the nodes that were sent last had no such address, only the changed ones can have one.
        harmless = self._sent_nodes if self._sent_nodes and self._collision is None else {}
        changed = (node for name, node in nodes.items() if node != harmless.get(name))
        used = list(ranges.used_by_nodes(changed, api_addresses=self._setup.api_addresses))
        return ranges.collision_problem(self._setup.ranges, used)

    def _missing_plugins(self) -> Iterator[Problem]:
        for plugin in self._setup.missing_plugins:
            pods = [pod.details for pod in self._pods.objects or () if plugin in pod.plugins]
            if display_names := sorted(f"{pod.namespace}/{pod.name}" for pod in pods if not pod.is_finished):
                affected = abridged(display_names, at_most=1)
                yield CNI_PLUGIN_MISSING(
                    f"this node lacks the CNI plugin {plugin}, so {CHAINED_PLUGINS[plugin][1]}: {affected}",
                    remedy="install the standard CNI plugins on it, then restart the agent's pod and those pods",
                    subject=plugin,
                )

    def _policies_request(self, policies: PolicyTexts) -> requests.ClusterPoliciesRequest | None:
        """Build the request that sends the agent the policies and the objects to which they refer.

        Return None until all of the referenced objects are known, so that no rule is enforced with incomplete data.
        """
        if policies.names_domains:
            self._resolvers.needed.set()
        else:
            self._resolvers.needed.clear()
        nodes = self._nodes.objects if policies.for_nodes else ()
        resolvers = self._resolvers.addresses if policies.names_domains else self._resolvers.addresses or ()
        if self._namespaces.objects is None or nodes is None or resolvers is None:
            return None
        return requests.ClusterPoliciesRequest(
            objects=tuple(map(msgspec.Raw, policies.objects)),
            namespaces=dict(self._namespaces.objects),
            nodes=_node_details(nodes, policies.for_nodes),
            resolvers=resolvers,
        )

    def _policies_outdated(self) -> Problem | None:
        """Return a problem if policies or labels are stale because a watch is failing.

        If several watches are failing, only the first is reported, because they usually have the same cause.
        """
        informers = (self._policies, self._cluster_policies, self._namespaces, self._pods)
        failure = next(filter(None, (informer.failure for informer in informers)), None)
        if failure is None and self._texts is not None and self._texts.for_nodes:
            failure = self._nodes.failure
        if failure is None:
            return None
        sentence = f"changes of network policies and labels do not arrive from the API server: {failure}"
        return POLICIES_OUTDATED(sentence, remedy=cluster_api.remedy_for(failure))

    def _exports_outdated(self) -> Problem | None:
        """Return a problem if watching the Services that are labelled for export to the mesh is failing.

        Nothing is reported if no such Service is known, because a cluster without any does not need to grant permission
        for the watch.
        """
        if (failure := self._exports.failure) is None or not self._exports.objects:
            return None
        sentence = f"changes of the exported Services do not arrive from the API server: {failure}"
        return EXPORTS_OUTDATED(sentence, remedy=cluster_api.remedy_for(failure))

    def _all_policies(self) -> PolicyTexts | None:
        """Return all NetworkPolicies and ClusterNetworkPolicies, or None until both kinds have been listed."""
        if self._policies.objects is None or self._cluster_policies.objects is None:
            return None
        objects = (*self._policies.objects, *self._cluster_policies.objects)
        if self._texts is None or objects != self._texts.objects:
            self._texts = PolicyTexts(objects)
        return self._texts


def _without_labels(pod: PodDetails, unused: Collection[str]) -> PodDetails:
    return replace(pod, labels={key: value for key, value in pod.labels.items() if key not in unused})


def _mesh_addresses(node: Node) -> Iterator[IPAddress]:
    for text in (node.annotation(ADDRESS) or "").split(","):
        with suppress(ValueError):
            yield ip_address(text)


def _node_details(nodes: Collection[WatchedNode], policies: Collection[bytes]) -> dict[str, requests.NodeDetails]:
    """Return the details of each node, by name.

    Only the labels that a policy mentions are included, so that changes to other labels are not sent to the agent.
    """
    labels = [_LABELS.decode(watched.labels) for watched in nodes]
    used = mentioned({key for of_node in labels for key in of_node}, policies)
    return {
        watched.node.name: requests.NodeDetails(
            labels=usable_labels({key: value for key, value in of_node.items() if key in used}),
            addresses=watched.addresses.addresses,
            peer=watched.addresses.peer,
        )
        for watched, of_node in zip(nodes, labels, strict=True)
    }
