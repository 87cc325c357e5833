"""Local API requests for the connections of this host's pods."""

from typing import Literal

from msgspec import Struct, field

from weavemesh.base.request import Poll, Request

Verdict = Literal["allowed", "denied", "would be denied"]
"""The policies' verdict. "would be denied" occurs only with `--policy observe`."""


State = Literal["open", "new", "ended", "unanswered"]
"""A flow is "new" when it starts, "open" while the kernel tracks it, and "ended" once TCP closes it or it expires. It
is "unanswered" if the server has sent nothing, perhaps because policies on its host deny the flow.
"""


class Flow(Struct, frozen=True, kw_only=True):
    """The connections between two addresses that use the same protocol and server port."""

    at: float
    """The Unix time of the kernel's report, or of the last denied packet."""
    state: State | None
    """The connection state, or None for packets that network policies deny."""
    source: str
    """The client's address."""
    source_name: str | None
    """The client's name, if known: a pod's "namespace/name", or a container's or host's name."""
    destination: str
    """The address of the server that handles the connection."""
    destination_name: str | None
    """The server's name, in the same format as `source_name`."""
    protocol: str
    """The IP protocol: `tcp`, `udp`, `sctp`, `icmp`, `icmpv6`, or a protocol number."""
    port: int | None
    """The server's port. None if the protocol has no ports."""
    service: str | None = None
    """The destination that the client used, if it is not the server itself: a Service, a published port, or a
    multicast group.
    """
    connections: int | None = 1
    """The number of connections, if known."""
    packets: int | None
    """The packets in both directions, if the kernel has counted them."""
    bytes_: int | None = field(name="bytes")
    """The bytes in both directions, if the kernel has counted them."""
    verdict: Verdict
    policies: tuple[str, ...] = ()
    """The network policies that deny the flow."""
    reason: str = ""
    """Why the flow is denied, and how to allow it."""
    labels_unknown: bool = False
    """True if the packets were denied because the labels of one end were not yet known."""
    domain: str | None = None
    """The DNS name that the client resolved to get the address. Known only on the client's host."""
    gateway: str | None = None
    """The current gateway to the server's routed network. Known only on the client's host."""
    devices: tuple[str, ...] = ()
    """The flow's addresses that belong to devices."""
    bytes_per_s: float | None = None
    """The mean throughput in both directions since the previous listing. None unless that was 2 to 150 s ago and the
    kernel counts bytes.
    """
    source_cluster: str | None = None
    """The client's Kubernetes cluster, as shown by `status`. None unless the mesh spans several clusters."""
    destination_cluster: str | None = None
    """The server's cluster, like `source_cluster`."""


class Flows(Struct, frozen=True, kw_only=True):
    """A batch of flows returned by the local API."""

    flows: tuple[Flow, ...]
    missed: int = 0
    """The number of flows or events that are missing from this batch because there were too many."""
    notes: tuple[str, ...] = ()
    """Sentences that explain what information is unavailable and how to enable it."""
    known: int = 0
    """The sequence number of the last event. Send it with the next poll to receive only later events."""


class FlowsQuery(Struct, frozen=True, kw_only=True):
    """Chooses the flows to list, as the options of `weavemesh flows` do. By default, all are listed."""

    pod: tuple[str, ...] = ()
    """A name or address, followed by ADDRESS=POD for each address that it resolves to. POD may be empty."""
    to: tuple[str, ...] = ()
    """The same for the server."""
    dropped: bool = False


FLOWS = Request("GET", "/v1/flows", FlowsQuery, Flows, timeout_s=30.0)
"""Request for the currently tracked connections and the most recent policy denials. A full conntrack
table takes several seconds.
"""
FLOW_UPDATES = Request("GET", "/v1/flows/news", Poll, Flows)
"""Long-poll request for new connections, ended connections and denied packets."""
