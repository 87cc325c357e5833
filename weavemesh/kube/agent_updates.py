"""Tells the agent what the API server knows of the pods on its node, and of network policies.

The API server knows a pod before the kubelet creates it. So the agent usually has the labels before the pod's address.
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, FailureLog
from weavemesh.directory.model import PodDetails
from weavemesh.directory.requests import SET_PODS, PodsRequest
from weavemesh.kube import cluster_api
from weavemesh.kube.informer import Informer
from weavemesh.kube.pod import read_pod
from weavemesh.kube.policy import read_cluster_network_policy, read_namespace, read_network_policy
from weavemesh.policy import requests
from weavemesh.policy.codes import POLICIES_OUTDATED

GATHER_S: Final = 0.02
"""Changes within this time are one request: `kubectl apply` often creates many objects."""
RETRY_S: Final = 1.0

CONTROLLER_LABELS: Final = frozenset(
    (
        "controller-revision-hash",
        "pod-template-generation",
        "pod-template-hash",
        "controller-uid",
        "batch.kubernetes.io/controller-uid",
        "job-name",
        "batch.kubernetes.io/job-name",
    )
)
"""Labels by which controllers find their pods. They are different for each version of a deployment and for each job, so
they would make the document of each host much longer."""


class AgentUpdates:
    """Follows the pods of one node, all policies and all namespaces, and sends the changes to the agent."""

    def __init__(self, node: str, *, connected: Callable[[], cluster_api.Cluster], agent: ApiClient) -> None:
        """`connected` returns the API server, or raises ClusterError."""
        self._agent = agent
        self._changed = threading.Event()
        changed = self._changed.set
        self._pods = Informer(cluster_api.pods_on(node), read_pod, connected, changed)
        self._policies = Informer(cluster_api.NETWORK_POLICIES, read_network_policy, connected, changed)
        self._cluster_policies = Informer(
            cluster_api.CLUSTER_NETWORK_POLICIES, read_cluster_network_policy, connected, changed
        )
        self._namespaces = Informer(cluster_api.NAMESPACES, read_namespace, connected, changed)
        self._sent_failures = requests.ClusterFailuresRequest()
        self._sent_pods: PodsRequest | None = None
        self._sent_policies: requests.ClusterPoliciesRequest | None = None

    @property
    def threads(self) -> Mapping[str, Callable[[], None]]:
        """What must run in threads, by name."""
        return {
            "pods": self._pods.run,
            "policies": self._policies.run,
            "cluster-policies": self._cluster_policies.run,
            "namespaces": self._namespaces.run,
            "updates": self._run,
        }

    @property
    def has_policies(self) -> bool:
        """Whether the agent knows the policies of the cluster."""
        return self._sent_policies is not None

    def _run(self) -> None:
        failures = FailureLog(Event.CLUSTER_FAILED)
        while True:
            self._changed.wait()
            time.sleep(GATHER_S)
            self._changed.clear()
            try:
                self._send()
                failures.succeeded()
            except UserError as error:  # for example, it is starting
                failures.failed(f"the agent: {error}")
                self._changed.set()
                time.sleep(RETRY_S)

    def _send(self) -> None:
        """Send what has changed since the last time. Waits until the agent answers. UserError."""
        policies = self._all_policies()
        if self._pods.objects is not None:
            pods = PodsRequest(pods=tuple(without_controller_labels(pod, policies) for pod in self._pods.objects))
            if pods != self._sent_pods:
                self._agent.ask(SET_PODS, pods)
                self._sent_pods = pods
        if policies is not None and self._namespaces.objects is not None:
            request = requests.ClusterPoliciesRequest(
                objects=tuple(map(msgspec.Raw, policies)), namespaces=dict(self._namespaces.objects)
            )
            if request != self._sent_policies:
                self._agent.ask(requests.SET_CLUSTER_POLICIES, request)
                self._sent_policies = request
        if (failures := self._failures()) != self._sent_failures:
            self._agent.ask(requests.SET_CLUSTER_FAILURES, failures)
            self._sent_failures = failures

    def _failures(self) -> requests.ClusterFailuresRequest:
        """Only the first one, because they usually have the same cause."""
        informers = (self._policies, self._cluster_policies, self._namespaces, self._pods)
        failure = next(filter(None, (informer.failure for informer in informers)), None)
        if failure is None:
            return requests.ClusterFailuresRequest()
        remedy = "check that it runs, and that this node reaches it"
        if isinstance(failure, cluster_api.Forbidden):
            remedy = "apply the whole manifest of this release, which has the permissions"
        sentence = f"changes of network policies and labels do not arrive from the API server: {failure}"
        return requests.ClusterFailuresRequest(problems=(POLICIES_OUTDATED(sentence, remedy=remedy),))

    def _all_policies(self) -> tuple[bytes, ...] | None:
        """None until the policies of both kinds are known."""
        if self._policies.objects is None or self._cluster_policies.objects is None:
            return None
        return (*self._policies.objects, *self._cluster_policies.objects)


def without_controller_labels(pod: PodDetails, policies: Collection[bytes] | None) -> PodDetails:
    """The pod without the labels of controllers, except those that a policy mentions."""
    unused = {
        label
        for label in CONTROLLER_LABELS & pod.labels.keys()
        if policies is not None and not any(f'"{label}"'.encode() in policy for policy in policies)
    }
    return replace(pod, labels={key: value for key, value in pod.labels.items() if key not in unused})
