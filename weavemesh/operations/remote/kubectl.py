"""Finds the agents' pods on Kubernetes, and runs commands in them with kubectl."""

import subprocess
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from difflib import get_close_matches
from functools import partial
from typing import Any, Final

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.operations.remote import codes
from weavemesh.operations.remote.client import Login, RemoteClient
from weavemesh.operations.remote.hosts import ALL, Hosts, TargetHost
from weavemesh.operations.remote.node_reports import NodeReports

NAMESPACE: Final = "weavemesh"
"""The default namespace of the agents, as in the manifest."""
AGENTS: Final = "app.kubernetes.io/name=weavemesh,app.kubernetes.io/component=agent"
LIST_S: Final = 120.0
"""Timeout for listing the agents' pods. It is long because kubectl may open a browser for the user to log in."""
ROLE: Final = "weavemesh-plugin"
"""Name of the RBAC role that the plugin needs, defined in deploy/kubernetes/plugin-role.yaml."""


class _Metadata(msgspec.Struct, rename="camel"):
    name: str
    deletion_timestamp: str | None = None


class _Spec(msgspec.Struct, rename="camel"):
    node_name: str = ""
    affinity: Any = None


class _Condition(msgspec.Struct):
    type: str
    status: str


class _Running(msgspec.Struct, frozen=True, rename="camel"):
    started_at: datetime | None = None


class _State(msgspec.Struct, frozen=True):
    running: _Running = _Running()


class _Container(msgspec.Struct):
    name: str
    state: _State = _State()


class _Status(msgspec.Struct, rename="camel"):
    conditions: tuple[_Condition, ...] = ()
    container_statuses: tuple[_Container, ...] = ()


class _Pod(msgspec.Struct):
    metadata: _Metadata
    spec: _Spec
    status: _Status = msgspec.field(default_factory=_Status)

    @property
    def is_ready(self) -> bool:
        return _Condition("Ready", "True") in self.status.conditions

    @property
    def running_since(self) -> datetime | None:
        """When the agent's container started, or None if it does not run."""
        agents = (container for container in self.status.container_statuses if container.name == "agent")
        return next((agent.state.running.started_at for agent in agents), None)

    @property
    def node(self) -> str:
        """The name of the pod's node, or "" if it is unknown.

        Until the pod is scheduled, the name is taken from the node affinity that its DaemonSet sets.
        """
        with suppress(LookupError, TypeError):
            terms = self.spec.affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            return self.spec.node_name or str(terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0])
        return self.spec.node_name


class _Pods(msgspec.Struct):
    items: tuple[_Pod, ...]


def resolve_nodes(names: Sequence[str], *, namespace: str, options: Sequence[str] = ()) -> Hosts:
    """Return the hosts for the given node names, which may omit their domain or be ALL. `options` are passed to
    kubectl.

    Raises UserError if the agents' pods cannot be listed, or if a name is unknown or ambiguous.
    """
    kubectl = ["kubectl", *options, f"--namespace={namespace}"]
    pods: dict[str, _Pod] = {}
    for pod in sorted(_agents(kubectl, namespace), key=_sort_key):
        if pod.node:
            pods.setdefault(pod.node, pod)
    if not pods:
        raise UserError(
            f"no agent of weavemesh runs in the namespace {namespace}",
            remedy=_namespace_remedy(namespace) or "name its namespace with --namespace, or its cluster with --context",
        )
    nodes = pods if ALL in names else dict.fromkeys(_node(name, list(pods)) for name in names)
    reports = NodeReports(kubectl)
    hosts = [TargetHost(node, RemoteClient([_login(kubectl, pods[node], namespace, reports)])) for node in nodes]
    return Hosts(hosts, is_all=ALL in names, are_nodes=True)


def _agents(kubectl: Sequence[str], namespace: str) -> Sequence[_Pod]:
    command = [*kubectl, "get", "pods", f"--selector={AGENTS}", "--output=json"]
    try:
        # Leave stderr connected to the terminal, because kubectl may use it to ask the user to log in.
        listed = subprocess.run(command, stdout=subprocess.PIPE, timeout=LIST_S, check=True)
        return msgspec.json.decode(listed.stdout, type=_Pods).items
    except OSError as error:
        raise UserError(f"kubectl cannot be started: {error.strerror}", remedy="install it") from error
    except (subprocess.SubprocessError, msgspec.DecodeError) as error:
        access = f"check --context, and that you have the role {ROLE} there"
        raise UserError(
            f"kubectl does not list the pods in the namespace {namespace}",
            remedy="; ".join(filter(None, (access, _namespace_remedy(namespace)))),
            code=codes.NO_ACCESS,
        ) from error


def _namespace_remedy(namespace: str) -> str:
    """Return a hint that -n selects the agents' namespace, or "" if the namespace is the default.

    Users may expect -n to select the namespace of their own pods, as it does in kubectl's built-in commands.
    """
    if namespace == NAMESPACE:
        return ""
    return (
        f"-n and --namespace name the namespace of the agents (default: {NAMESPACE}), "
        f"so write a pod of yours as {namespace}/NAME instead"
    )


def _sort_key(pod: _Pod) -> tuple[bool, bool, str]:
    """Return a sort key that puts running, ready pods first, because a node can have two pods during an update."""
    return pod.metadata.deletion_timestamp is not None, not pod.is_ready, pod.node


def _node(name: str, nodes: Sequence[str]) -> str:
    """Return the node with this full or short name. Raises UserError unless exactly one node matches."""
    matching = [name] if name in nodes else [node for node in nodes if node.partition(".")[0] == name]
    if len(matching) == 1:
        return matching[0]
    short = [node.partition(".")[0] for node in nodes]
    near = " or ".join(matching or get_close_matches(name, {*nodes, *short}))
    raise UserError(
        f"{'several nodes are' if matching else 'no node with an agent is'} called {name!r}",
        remedy=printable(f"did you mean {near}?") if near else "`kubectl weavemesh status` lists the nodes",
        exit_status=2,
    )


def _login(kubectl: Sequence[str], pod: _Pod, namespace: str, reports: NodeReports) -> Login:
    name = pod.metadata.name
    prefix = [*kubectl, "exec", "--stdin", name, "--container=agent", "--", "weavemesh"]
    if pod.is_ready:
        remedy = f"check that the node and its kubelet run, and that you have the role {ROLE}"
    else:
        remedy = f"the agent's pod is not ready; see `kubectl -n {namespace} describe pod {name}`"
    # Kubernetes keeps listing the pod of a deleted node for about a minute.
    deleted = "the node or its agent's pod was just deleted; wait a minute, until Kubernetes no longer lists that pod"
    report = partial(reports.of, pod.node, running_since=pod.running_since)
    return Login(lambda words: [*prefix, *words], remedy, remedy_if_gone=deleted, node_report=report)
