"""Follows the cluster's objects in threads, and hands their changes to the event loop.

Requests to the API server block, so each kind of object has a thread. A thread only ever replaces an immutable
snapshot, such as `Informer.objects`, and then wakes the loop, which reads the latest snapshots. Changes therefore
coalesce while the loop is busy, and none is lost. All threads are daemons, so that a silent API server does not delay
the agent's exit.
"""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

import msgspec

from weavemesh.base import supervision
from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.logs import Event, FailureLog
from weavemesh.base.notifier import Notifier
from weavemesh.kube import cluster_api, ranges
from weavemesh.kube.api_server_check import ApiServerCheck
from weavemesh.kube.cluster_api import Cluster, ClusterError, Forbidden, jittered
from weavemesh.kube.exports import EXPORTED_SLICES, read_export
from weavemesh.kube.informer import Informer
from weavemesh.kube.node import WatchedNode, read_watched_node
from weavemesh.kube.pod import read_pod
from weavemesh.kube.policy import read_cluster_network_policy, read_namespace, read_network_policy
from weavemesh.kube.policy_versions import PolicyVersions
from weavemesh.kube.resolvers import Resolvers
from weavemesh.operations.status.node_condition import Conditions, read_conditions

RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0

T = TypeVar("T")


class ClusterWatch:
    """What the agent on one node knows about its cluster. It keeps its last state while the API server is down."""

    def __init__(self, node: str, *, connect: Callable[[], Cluster]) -> None:
        """`connect` creates the API server client or raises ClusterError. It is called in a thread."""
        self._connect, self._connecting = connect, threading.Lock()
        self._cluster: Cluster | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_nodes = threading.Event()
        self.changed = Notifier[()]("a change in the cluster")
        """Notifies on the event loop when any snapshot has been replaced."""
        self.nodes_changed = Notifier[()]("a change of the cluster's nodes")

        connected, changed = self._connected, partial(self._notify, self.changed)
        self.pods = Informer(cluster_api.pods_on(node), read_pod, connected, changed)
        self.policies = Informer(cluster_api.NETWORK_POLICIES, read_network_policy, connected, changed)
        self.cluster_policies = Informer(
            cluster_api.CLUSTER_NETWORK_POLICIES, read_cluster_network_policy, connected, changed
        )
        self.namespaces = Informer(cluster_api.NAMESPACES, read_namespace, connected, changed)
        self.nodes = Informer(cluster_api.NODES, self._read_node, connected, self._on_nodes)
        self.conditions: dict[str, Conditions] = {}
        """By node. Heartbeats change them all the time, so they wake nobody. Copy the dict before iterating over it."""
        self.exports = Informer(EXPORTED_SLICES, partial(read_export, node=node), connected, changed)
        self.api_servers = Informer(ranges.API_SERVER_SLICES, ranges.read_api_servers, connected, changed)
        self.policy_versions = PolicyVersions(connected, informer=self.cluster_policies)
        self.resolvers = Resolvers(connected, changed)
        self.api_server_check = ApiServerCheck(connected)
        self.service_ranges: tuple[str, ...] | None = None
        """None until there has been an attempt to list them and the API servers. Empty while they cannot be listed."""
        self.service_ranges_refusal: Forbidden | None = None

    def start(self) -> None:
        """Start the threads. Call this on the event loop that is to be notified."""
        self._loop = asyncio.get_running_loop()
        threads = {
            "pods": self.pods.run,
            "policies": self.policies.run,
            "cluster-policies": self.cluster_policies.run,
            "namespaces": self.namespaces.run,
            "nodes": self.nodes.run,
            "exports": self.exports.run,
            "api-servers": self.api_servers.run,
            "policy-versions": self.policy_versions.run,
            "resolvers": self.resolvers.run,
            "api-server-check": self.api_server_check.run,
            "service-ranges": self._list_service_ranges,
        }
        for name, work in threads.items():
            threading.Thread(target=_keep_running, args=(work,), name=f"kubernetes-{name}", daemon=True).start()

    async def call(self, requests: Callable[[Cluster], T]) -> T:
        """Run a function that sends requests to the API server in a thread, and return its result or raise its error.

        `asyncio.to_thread` would occupy a thread that other services need, and the agent's exit would wait for it.
        """
        outcome = Future[T]()
        outcome.set_running_or_notify_cancel()

        def send() -> None:
            try:
                outcome.set_result(requests(self._connected()))
            except Exception as error:  # noqa: BLE001 - the caller gets it
                outcome.set_exception(error)

        threading.Thread(target=send, name="kubernetes-call", daemon=True).start()
        return await asyncio.wrap_future(outcome)

    def _connected(self) -> Cluster:
        with self._connecting:
            if self._cluster is None:
                self._cluster = self._connect()
            return self._cluster

    def _notify(self, notifier: Notifier[()]) -> None:
        assert self._loop is not None
        # The threads outlive the loop when the agent stops.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(notifier.notify)

    def _read_node(self, content: msgspec.Raw) -> WatchedNode:
        watched = read_watched_node(content)
        self.conditions[watched.node.name] = read_conditions(content)
        return watched

    def _on_nodes(self) -> None:
        for deleted in self.conditions.keys() - {watched.node.name for watched in self.nodes.objects or ()}:
            del self.conditions[deleted]
        self.cluster_policies.node_count = len(self.nodes.objects or ())
        self._has_nodes.set()
        self._notify(self.nodes_changed)
        self._notify(self.changed)

    def _list_service_ranges(self) -> None:
        """List the Service ranges once, as soon as the list of nodes has shown that the API server responds."""
        self._has_nodes.wait()
        self.api_servers.tried.wait(cluster_api.ANSWER_TIMEOUT_S)
        backoff, failures = DoublingDelay(first_s=RETRY_S, longest_s=RETRY_S_MAX), FailureLog(Event.CLUSTER_FAILED)
        while True:
            try:
                self.service_ranges = tuple(map(str, ranges.service_ranges(self._connected())))
            except ClusterError as error:
                failures.failed(f"the API server, the Service ranges: {error}")
                self.service_ranges_refusal = error if isinstance(error, Forbidden) else None
            else:
                self.service_ranges_refusal = None
                return
            finally:
                # The nodes must not wait for more than one attempt.
                self.service_ranges = self.service_ranges or ()
                self._notify(self.changed)
            time.sleep(jittered(backoff.take()))


def _keep_running(work: Callable[[], None]) -> None:
    """Run a thread's function. Log unexpected exceptions and restart it, so that the agent keeps working."""
    while True:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - see above
            supervision.errors.add("the controller for Kubernetes", error)
            time.sleep(RETRY_S_MAX)
        else:
            return
