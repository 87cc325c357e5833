"""Requests and answers of the local API, and their limits. The status itself is `weavemesh.status.report`."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import msgspec

from weavemesh.base.problem import Problem
from weavemesh.directory.model import Labels, NamedPort, PodDetails
from weavemesh.directory.names import Named, called
from weavemesh.flows.model import Flows
from weavemesh.policy.answers import Decision, RecentDenials

SOCKET_NAME = "agent.sock"
"""In the run folder."""

BODY_BYTES_MAX = 64 * 1024 * 1024
"""For a request. The longest has all network policies of a cluster. A usual one has 1 KiB."""

ANSWER_BYTES_MAX = 128 * 1024 * 1024
"""For an answer. The report of a mesh of a thousand peers has about 2 MiB, and its names up to 96 MiB."""

WAIT_S_MAX = 30.0
"""For requests that wait for news (long poll)."""


class ConnectRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Dial these targets, too. With `replace`, dial only these."""

    targets: tuple[str, ...] = ()
    replace: bool = False
    peers: tuple[str, ...] | None = None
    """Names of peers that are also to be joined, even if they dial us. Replaces earlier names, unless it is None."""


class ForgetRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Do not dial these targets any more. Open links stay open."""

    targets: tuple[str, ...]


class StopRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Stop the agent. Tunnels and pods stay connected."""

    reason: str = ""


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """What a request has changed, as sentences. Empty if nothing had to change."""

    sentences: tuple[str, ...] = ()


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """An error for people, see `UserError`."""

    sentence: str
    remedy: str


class Readiness(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of the agent's start."""

    ready: bool
    steps: tuple[str, ...]
    """The sentences that are new since the `known` of the request."""
    known: int
    """Send this with the next request."""
    refusal: Failure | None = None
    """Why the agent will never be ready, or is no longer ready."""


class FailureAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """The body of each error response."""

    error: Failure


class ExposeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Give this host an additional address. With `address`, exactly this one."""

    address: str | None = None


class HideRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Release the additional address of this host."""


class Exposed(msgspec.Struct, frozen=True, kw_only=True):
    """The additional addresses of this host, IPv4 first."""

    addresses: tuple[str, ...]


RING_ANSWER_S = 30.0
"""For requests about the address ring. The agent may have to ask another host for addresses."""


class RemoveRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A peer will not return, so others may have its addresses."""

    peer: str | None
    """Its name or nickname. None for all peers that have not proven an accepted cluster secret."""


class LeaveRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Give all addresses of this host to others, and leave the mesh."""


class LookupRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Find who has an address, or which address an ident has."""

    subject: str
    """An address, an ident, or the name of a host, pod or container."""


class AllocateRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Give an ident any address."""

    ident: str


class ClaimRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Give an ident exactly this address."""

    ident: str
    address: str


class ReleaseRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Release the address of an ident."""

    ident: str


class YieldRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Leave this host's part of a range to another host that claims it, too."""

    range: str
    peer: str | None = None
    """Its name or nickname. Not needed if only one host claims the range."""


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """Who owns and who uses an address."""

    address: str
    ipv6: str | None
    """The IPv6 address that belongs to it; None before there is an address ring."""
    ident: str | None
    """The ident that uses it on this host; None if there is none."""
    peer: str | None
    """The owner of the block that contains it; None if it is unknown."""
    nickname: str
    name: str | None = None
    """What uses the address: "namespace/name" of a pod, or the name of a container or host."""
    sentence: str
    """The same for people."""


class NameStatus(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of the directory: what uses an address."""

    name: str
    kind: str
    """`host`, `container`, `pod` or `custom`."""
    namespace: str
    labels: Mapping[str, str]
    ports: tuple[NamedPort, ...]
    addresses: tuple[str, ...]
    """IPv4 first."""
    peer: str
    """The host on which it runs."""
    nickname: str
    conflict: str | None = None
    """Why a name for an address outside the mesh does not answer. Such names are only among those that were added."""


def names_called(names: Sequence[NameStatus], text: str, *, domain: str | None) -> list[NameStatus]:
    """What has this address or name. For a name that a user has added, it is what uses the address."""
    found = [one for one in names if text in one.addresses] or called(
        text, names, lambda one: Named(one.name, one.namespace, one.kind, one.peer, one.nickname), domain=domain
    )
    users = {one.addresses[0]: one for one in names if one.kind != "custom"}
    meant = (users.get(one.addresses[0], one) if one.kind == "custom" else one for one in found)
    return list({(one.kind, one.addresses[0]): one for one in meant}.values())


class NameRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Add a name for an address, or remove it."""

    name: str
    """With or without the domain of the mesh."""
    address: str | None = None
    """None to remove the name from all addresses."""


class PodsRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What Kubernetes knows of the pods of this host; replaces what it said before."""

    pods: tuple[PodDetails, ...]


class ClusterPoliciesRequest(msgspec.Struct, frozen=True, kw_only=True):
    """All network policies in the API server of Kubernetes; replaces what it said before."""

    objects: tuple[msgspec.Raw, ...]
    """The JSON of NetworkPolicies and ClusterNetworkPolicies, as users write them."""
    namespaces: Mapping[str, Labels]
    """The labels of all namespaces."""


class ClusterFailuresRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Why changes of policies and labels do not arrive from the API server; replaces what was said before."""

    sentences: tuple[str, ...] = ()
    """Each with its remedy."""


class ApplyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Add network policies to those of this host, or replace those of the same name."""

    documents: tuple[dict[str, Any], ...]
    """As people write them. Each can have several policies."""


class Applied(msgspec.Struct, frozen=True, kw_only=True):
    """What was done with each policy."""

    policies: dict[str, str]
    """By name: `created`, `configured` or `unchanged`."""


class DeleteRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Delete network policies that were applied on this host."""

    names: tuple[str, ...]


class PolicySummary(msgspec.Struct, frozen=True, kw_only=True):
    """A network policy that counts on this host."""

    name: str
    """For one namespace of Kubernetes, "namespace/name"."""
    source: str
    """`local` if it was applied on this host, `kubernetes`, or the name of another host (`--policy-from`)."""
    selects: str
    """The pods or containers that it is about, for people."""
    pods: int
    """How many of these run on this host."""


class ConnectionRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Ask whether the network policies allow a connection. Each end is an address or a name in the mesh."""

    client: str
    server: str
    protocol: str
    port: int | None
    """That of the server. None if the protocol has no ports."""


class Judgement(msgspec.Struct, frozen=True, kw_only=True):
    """Both directions must allow a connection."""

    egress: Decision
    ingress: Decision
    in_mesh: bool
    """Whether both ends are in the mesh."""


class MirrorRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Copy the packets of a pod of this host to a collector, instead of where they were copied before."""

    ident: str
    """The pod, by its attachment."""
    collector: str
    """An address or a name in the mesh."""
    port: tuple[str, int | None] | None = None
    """Only packets of this protocol, from or to this port. None: all packets."""


class UnmirrorRequest(msgspec.Struct, frozen=True, kw_only=True):
    """No longer copy the packets of a pod."""

    pod: str
    """As in `MirrorStatus`."""


class MirrorApi(Protocol):
    """Requests about traffic mirroring. Each may raise UserError. A change is in force when the method returns."""

    async def start(self, request: MirrorRequest) -> Changed: ...

    async def stop(self, request: UnmirrorRequest) -> Changed: ...


class PolicyApi(Protocol):
    """Requests about network policies. Each may raise UserError. A change is in force when the method returns."""

    async def set_cluster_policies(self, request: ClusterPoliciesRequest) -> Changed: ...

    async def set_cluster_failures(self, request: ClusterFailuresRequest) -> Changed: ...

    async def apply(self, request: ApplyRequest) -> Applied: ...

    async def delete(self, request: DeleteRequest) -> Changed: ...

    async def policies(self) -> tuple[PolicySummary, ...]: ...

    async def judge(self, request: ConnectionRequest) -> Judgement: ...

    async def denials(self, *, known: int, wait_s: float) -> RecentDenials: ...


class FlowApi(Protocol):
    """Requests about connections of this host's pods. Each may raise UserError."""

    async def flows(self) -> Flows: ...

    async def news(self, *, known: int, wait_s: float) -> Flows: ...


class RingApi(Protocol):
    """Requests about the address ring. Each may raise UserError. A change is on disk when the method returns."""

    async def remove(self, request: RemoveRequest) -> Changed: ...

    async def leave(self, request: LeaveRequest) -> Changed: ...

    async def lookup(self, request: LookupRequest) -> Holder: ...

    async def allocate(self, request: AllocateRequest) -> Holder: ...

    async def claim(self, request: ClaimRequest) -> Holder: ...

    async def release(self, request: ReleaseRequest) -> Changed: ...

    async def yield_range(self, request: YieldRequest) -> Changed: ...


CHECK_ANSWER_S = 40.0
"""The agent needs a few seconds, or half a minute in a mesh of a thousand peers."""


class CheckRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Send packets to pods on these peers. Without any, send them to pods on all peers."""

    peers: tuple[str, ...] = ()
    """Names or addresses of peers or pods."""


class CheckLine(msgspec.Struct, frozen=True, kw_only=True):
    """What happened to packets from a pod on this host to one destination."""

    destination: str
    ok: bool | None
    """None if it was not tried."""
    sentence: str
    """What has arrived, or where packets get lost."""


class CheckReport(msgspec.Struct, frozen=True, kw_only=True):
    """All results, and the causes of lost packets, each one once."""

    ok: bool
    lines: tuple[CheckLine, ...]
    problems: tuple[Problem, ...] = ()
    names: tuple[CheckLine, ...] = ()
    """What happened to questions to the DNS server of this host. Empty if pods do not use it."""
