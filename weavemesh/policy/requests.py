"""Defines the API requests for network policies. The agent responds to a policy change only after enforcing it."""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing, Poll, Request
from weavemesh.mesh.directory.model import Labels
from weavemesh.policy.model import Direction


class Decision(Struct, frozen=True):
    """The verdict of the policies on one direction of a connection."""

    allowed: bool | None
    """Whether the policies allow the connection.

    None if the client or server in question is outside the mesh, or if this host does not know its policies.
    """
    policies: tuple[str, ...]
    """The policy that decided or, if no rule matched, the policies that isolate the pod."""
    sentence: str
    """Reason for the verdict, without a full stop."""
    remedy: str = ""
    """How to allow the connection or find out more. Empty if there is nothing to do."""
    awaits_labels: bool = False
    """True if the connection is denied while the labels of one end are not known, and could be allowed afterwards."""

    def line(self, direction: Direction) -> str:
        """Format the decision as `weavemesh why` prints it."""
        answer = "unknown" if self.allowed is None else "allowed" if self.allowed else "denied"
        return "; ".join(filter(None, (f"{direction} is {answer}: {self.sentence}", self.remedy)))


class DeniedEnd(Struct, frozen=True, kw_only=True):
    """The client or the server of a denied connection."""

    address: str
    name: str | None
    """"namespace/name" of the pod with this address, or the name of the container or host. None if unknown."""
    is_device: bool = False
    """True if the endpoint is a laptop or phone."""


class Denial(Struct, frozen=True, kw_only=True):
    """Denied packets with the same client, server, protocol and port."""

    last_at: float
    """Unix time of the last packet."""
    count: int
    """Number of denied packets so far. Packets above the rate limit of the kernel's log are not counted."""
    client: DeniedEnd
    server: DeniedEnd
    protocol: str
    """`tcp`, `udp`, `sctp`, `icmp`, `icmpv6`, or a protocol number."""
    port: int | None
    """The server's port. None if the protocol has no ports."""
    direction: Direction
    """`ingress` if the server's policies deny the packets, `egress` if the client's policies do."""
    policies: tuple[str, ...]
    """The policy that denies the connection or, if no rule matches, the policies that restrict the pod's traffic.

    Empty if the current policies would allow the connection, or if it was not yet known which of them select the pod.
    """
    reason: str
    remedy: str
    """How to allow the connection. Empty if there is nothing to do."""
    dropped: bool
    """False if this host only logs denied packets (`--policy observe`)."""
    group: str | None = None
    """The multicast group to which the packets were sent, if any. `server` is then a member of the group."""
    domain: str | None = None
    """The DNS name that the client resolved to the server's address. Known only on the client's host."""
    labels_unknown: bool = False
    """True if the packets were denied because the labels of one end were not yet known."""


class RecentDenials(Struct, frozen=True, kw_only=True):
    """The connections that policies have denied since the client's previous request, oldest first."""

    denials: tuple[Denial, ...]
    known: int
    """Total number of denied packets so far. Send it as `known` in the next request to get only newer denials."""


class NodeDetails(Struct, frozen=True, kw_only=True):
    """A Kubernetes node as the API server describes it."""

    labels: Labels
    """The node's labels, limited to those that policies refer to."""
    addresses: tuple[str, ...]
    """The IP addresses in the node's status."""
    peer: str = ""
    """The peer name of the agent on this node, as that agent has published it in an annotation on the Node object."""


class ApplyRequest(Struct, frozen=True, kw_only=True):
    """Add network policies on this host, replacing any with the same name."""

    documents: tuple[dict[str, Any], ...]
    """Policy documents as users write them. A document can contain several policies."""


class Applied(Struct, frozen=True, kw_only=True):
    """The result of applying network policies."""

    policies: dict[str, str]
    """Outcome for each policy name: `created`, `configured` or `unchanged`."""
    problems: tuple[Problem, ...] = ()
    """Warnings about ineffective rules, or policies that are not stored yet."""


class DeleteRequest(Struct, frozen=True, kw_only=True):
    """Delete network policies that were applied on this host."""

    names: tuple[str, ...]


class PolicySummary(Struct, frozen=True, kw_only=True):
    """A network policy that applies on this host."""

    name: str
    """Name of the policy; "namespace/name" if it belongs to a Kubernetes namespace."""
    source: str
    """Where the policy comes from: `mesh file`, `local` (this host) or `kubernetes`."""
    selects: str
    """The policy's selector, in human-readable form."""
    pods: int
    """Number of selected pods or containers on this host."""
    unsupported: tuple[str, ...] = ()
    """The effect of each field or rule that this release cannot enforce."""
    selects_host: bool = False
    """Whether the policy protects this host itself."""


class ConnectionRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Ask whether the network policies allow a connection. Each endpoint is an address or a name in the mesh.

    The server can also be a DNS name or a Kubernetes node.
    """

    client: str
    server: str
    protocol: str
    port: int | None
    """The server's port. None if the protocol has no ports."""
    name: str | None = None
    """The DNS name that the client resolves to get the server's address."""
    node_labels: Labels = {}
    """If an endpoint is a node, the labels by which an advised rule selects nodes. If empty, it selects all nodes."""


class Evaluation(Struct, frozen=True, kw_only=True):
    """The policies' verdicts on a connection. The client's egress rules and the server's ingress rules must both allow
    it.
    """

    egress: Decision
    ingress: Decision
    in_mesh: bool
    """True if both endpoints are in the mesh."""
    notes: tuple[str, ...] = ()
    """Additional remarks about the connection. Most concern a client or server that is outside the mesh."""
    address: str | None = None
    """If the server is a domain, the address to which the verdicts apply."""
    may_be_published: bool = False
    """True if the server is another host, whose verdict does not hold if a container there publishes the port."""


class PolicyStatus(Struct, frozen=True, kw_only=True):
    """The network policies that apply on this host."""

    policies: int
    pods: int
    """Number of pods on this host that at least one policy selects."""
    enforced: bool
    """False if denied packets are only logged."""
    denied_ingress: int = 0
    """Number of denied packets to this host and its pods. Resets to 0 when the whole rule set is replaced."""
    denied_egress: int = 0
    """Like `denied_ingress`, for packets from these pods."""
    hosts: Mapping[str, str] = {}
    """The ID of each host whose policies were copied to this one; see the problem `policy-from-removed`."""
    fingerprint: str | None = None
    """Hash of the policies, equal on hosts with the same policies."""
    mesh_file_selects_pods: bool = False
    """Whether a rule of the mesh file names a Kubernetes namespace or cluster."""
    mesh_file_names_hosts: bool = False
    """Whether the mesh file has `host:`."""
    protected_by: tuple[str, ...] = ()
    """The policies that protect this host itself."""


POLICIES = Request("GET", "/v1/policies", Nothing, tuple[PolicySummary, ...])
APPLY = Request("POST", "/v1/policies/apply", ApplyRequest, Applied)
DELETE = Request("POST", "/v1/policies/delete", DeleteRequest, Changed)
HOLDERS = Request("POST", "/v1/policies/holders", DeleteRequest, tuple[str, ...])
"""Requests the peers on which `policy apply` has applied a policy with one of the names."""
EVALUATE = Request("POST", "/v1/policies/judge", ConnectionRequest, Evaluation)
DENIALS = Request("GET", "/v1/policies/denials", Poll, RecentDenials)
