"""The data types of a status report, which `weavemesh status --json` and the local API share.

Field names are part of the public interface: add fields, but never rename them. Ages are in seconds before the report
was generated, sizes are in bytes, and addresses are strings.

A brief report (`/v1/status?brief=1`) is for callers that do not need the details of every peer. It has the same
problems and lists all peers, but omits `router.indirect` and each peer's `links`. For peers that are not `foremost`, it
also omits the key, the path, the place, the MTU, the blocks and the IPv6 address.

Structs with thousands of instances use `gc=False`, because each report would otherwise trigger a full garbage
collection.
"""

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from weavemesh.access.invitations.requests import InvitationStatus
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.formatting import display_name
from weavemesh.base.problem import Problem
from weavemesh.base.types import DEVICE_IDENT
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.directory.names import in_cluster
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.policy.requests import PolicyStatus

UNPROVEN_FOREMOST_MAX: Final = 32
"""Maximum number of unproven peers that get full details in a brief status report, and their own metrics. The number is
limited because they may be Sybil hosts.
"""

TunnelState = Literal["live", "connecting", "silent", "none"]
"""live: the tunnel answers. connecting: no answer yet. silent: it has stopped answering. none: there is no tunnel."""

ConnectionState = Literal["established", "pending", "retrying", "failed", "connecting"]
"""The state, named as in Weave Net. pending: open, but not yet established. retrying: waiting for the next attempt."""

TargetState = Literal["connected", "connecting", "retrying", "reached", "ourselves"]
"""A target is "reached" if its peer is reachable through others, and needs no direct control link."""


class AgentStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the agent process."""

    version: str
    name: str
    """This host's ID."""
    nickname: str
    """The hostname, or the value of `--nickname`."""
    pid: int
    started_at: float
    """The Unix time at which the agent started."""
    uptime_s: float
    memory_bytes: int
    """The resident set size of the agent."""
    ready: bool
    waiting_for: str | None
    """What the agent is waiting for, or None once it is ready."""
    interface: str
    """The name of the tunnel device."""
    port: int
    """The TCP port of control links, and WireGuard's UDP port."""
    mtu: int | None
    """The MTU of the tunnel device."""
    state_dir: str
    run_dir: str
    conntrack_count: int | None = None
    """The number of tracked connections, or None without conntrack."""
    conntrack_max: int | None = None
    """The limit above which the kernel drops new connections, or 0 for none."""
    device_is_up: bool = True
    """Whether the tunnel device exists and is up."""
    options: tuple[str, ...] = ()
    """The agent's options and hosts, as command-line arguments."""
    kept_options: tuple[str, ...] = ()
    """The options that were kept from an earlier run."""
    internal_errors: int = 0
    """The number of unexpected exceptions since the agent started. Each affected only one link, request or event."""
    problem: Problem | None = None
    """Why the agent is not ready."""


class EncryptionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How many peers have an encrypted tunnel. Traffic to the others is dropped."""

    datapath: str
    """The WireGuard implementation: "kernel" or "userspace (wireguard-go)"."""
    peers: int
    """The number of other peers."""
    live_tunnels: int
    """The number of other peers whose tunnel answers."""
    coverage: str
    """The number of live tunnels, as a sentence."""
    secret_fingerprint: str
    """A fingerprint that identifies the cluster secret without revealing it."""
    control: str = "TLS 1.3"
    """The protocol that encrypts the control links."""
    enabled: bool = True
    """Always true, because there is no plaintext mode."""
    userspace_offload: bool | None = None
    """Whether the running wireguard-go uses segmentation offload. None without wireguard-go."""


class TargetStatus(msgspec.Struct, frozen=True, kw_only=True):
    """An address that this host keeps connecting to."""

    address: str
    state: TargetState
    peer: str | None
    """The peer at this address."""
    reason: str | None
    """Why this host has no control link to the target."""
    retry_in_s: float | None
    """The time until the next connection attempt, if one is scheduled."""
    problem: Problem | None = None
    """The `reason`, with its code and remedy."""


class ConnectionStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A control link, or an attempt to open one."""

    outbound: bool
    """Whether this host initiated the connection."""
    address: str
    """The address of the remote end."""
    state: ConnectionState
    peer: str | None
    nickname: str | None
    rtt_ms: float | None
    since_s: float | None
    """How long the link has been open. None for a connection attempt."""
    reason: str | None
    """Why the last connection attempt failed."""


class PathStatus(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A relayed or missing path between two peers, as reported by the sending peer."""

    origin: str
    """The name of the sending peer."""
    peer: str
    """The name of the receiving peer."""
    relay: str | None
    """The name of the relay. None if there is no path."""
    reason: str
    """Why the path is not direct."""


class SeenStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The source address that a peer observes on this host's packets."""

    peer: str
    endpoint: str


class RelayedStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic that this host has relayed between two peers."""

    one: str
    """The name of the first peer."""
    other: str
    """The name of the second peer."""
    packets: int
    octets: int
    """The total size of the forwarded packets, in bytes."""


class StreamStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A TCP connection that carries tunnel packets between this host and a peer."""

    peer: str
    address: str
    """The "address:port" of the remote end, or of a proxy in between."""
    outbound: bool
    """Whether this host initiated the connection."""
    since_s: float
    """How long the stream has been open."""
    is_needed: bool
    """Whether packets have used the stream for several seconds because UDP failed. If false, the stream has just been
    opened or is about to be closed.
    """
    is_expected: bool
    """Whether either host runs with `--expect-tcp`."""
    port: int
    """The accepting host's WireGuard port. Opening it makes the stream unnecessary."""


class RouterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """This host's control links, and the paths in the mesh as this host sees them."""

    protocol: str
    """The protocol of the control links."""
    peer_discovery: bool
    """Whether this host connects to the peers that it learns about. False with `--no-discovery`."""
    targets: tuple[TargetStatus, ...]
    connections: tuple[ConnectionStatus, ...]
    own_endpoints: tuple[str, ...] = ()
    """The tunnel's "address:port" endpoints on this host's own interfaces."""
    seen_as: tuple[SeenStatus, ...] = ()
    relayed: tuple[RelayedStatus, ...] = ()
    indirect: tuple[PathStatus, ...] = ()
    """The pairs of peers in the mesh that reach each other only through a relay, or not at all."""
    counters: Mapping[str, int] = {}
    """Counts of the errors that other peers have caused since the agent started, by kind. They are harmless unless they
    keep growing.
    """
    terminations: int = 0
    """The number of control links that have closed since the agent started."""
    streams: tuple[StreamStatus, ...] = ()


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The state of one peer of the mesh, which may be this host."""

    name: str
    """The host's ID, by which other fields refer to it."""
    nickname: str
    """The peer's display name, or empty if it is unknown."""
    ourselves: bool
    """Whether the peer is this host."""
    version: str | None
    """The version of weavemesh that the peer reports."""
    public_key: str | None
    """The peer's WireGuard public key, in base64."""
    reachable: bool
    """Whether control messages can reach the peer, directly or through other peers."""
    links: tuple[str, ...]
    """The peers to which this peer has control links."""
    via: str | None
    """The path to the peer: "direct", the name of a relay, or None while there is no working path."""
    datapath: str | None
    """The WireGuard implementation that the peer reports: kernel or userspace."""
    endpoint: str | None
    """The "address:port" that WireGuard sends packets to, or the remote end of the stream that carries them."""
    endpoint_source: str | None
    """How the endpoint was learned, such as "advertised" or "seen by other hosts"."""
    tunnel: TunnelState
    last_seen_s: float | None
    """The time since the last sign of the peer's agent, on any path, even if that was before this agent started."""
    last_handshake_s: float | None
    """The time since the last WireGuard handshake, if any."""
    rtt_ms: float | None
    """The round-trip time through the tunnel."""
    control_rtt_ms: float | None
    """The round-trip time on the direct control link."""
    rx_bytes: int
    """The number of bytes that WireGuard has received from the peer."""
    tx_bytes: int
    """The number of bytes that WireGuard has sent to the peer."""
    owned: tuple[str, ...]
    """The address blocks that the peer owns."""
    addresses: tuple[str, ...]
    """The peer's own addresses in the mesh."""
    problem: Problem | None
    secrets: tuple[str, ...] = ()
    """The fingerprints of the cluster secrets that the peer shares with this host, newest first."""
    path_since_s: float | None = None
    """How long the current path has been in use."""
    why_not_direct: str | None = None
    """Why the path is not direct. None for a direct path, and for this host."""
    loss: float | None = None
    """The fraction of recent probes through the tunnel that were lost in either direction, from 0 to 1."""
    mtu: int | None = None
    """The tunnel's MTU. None for this host."""
    mtu_proven: bool = False
    """Whether `mtu` was measured rather than estimated."""
    ring_id: str | None = None
    """The ID of the peer's address ring, if it reports one."""
    agent_is_stopped: bool = False
    """Whether only the peer's kernel answers through the tunnel. Its pods remain reachable."""
    found_instead: str | None = None
    """The ID of a host that answers at this unreachable peer's address and has its name, as after a reset."""
    dial_failure: str | None = None
    """Why this host last failed to connect to the peer."""
    node: str | None = None
    """The peer's Kubernetes cluster and node, as "uid/name". None outside Kubernetes."""
    place: str | None = None
    """The peer's cloud region and zone, or else the NAT or network that it is in. None if unknown."""
    uptime_s: float | None = None
    """The uptime of the peer's agent, if known. It includes any clock skew."""
    link_count: int = 0
    """The peer's number of control links."""
    proven: bool = True
    """Whether the peer's tunnel has ever answered. If not, the peer is new, cut off, or a Sybil host."""
    rank: int = 0
    """The peer's priority when a list must be truncated, where 0 is the highest. Proven peers come first, and among
    equals, peers whose lineage has few members.
    """
    foremost: bool = True
    """Whether the peer gets its own metrics, and full details in a brief report. True for all proven peers, and for at
    most UNPROVEN_FOREMOST_MAX unproven ones.
    """
    containers: int | None = None
    """The number of the peer's pods and containers, without devices. None if it has published no names."""
    dial_problem: Problem | None = None
    """The `dial_failure`, with its code and remedy."""
    config: ConfigSummary | None = None
    """The admin key and mesh file revision that the peer reports, if any."""
    cluster: str | None = None
    """The name of the peer's Kubernetes cluster, or else the start of its ID. None unless the mesh spans several
    clusters.
    """
    transport: Literal["udp", "tcp"] | None = None
    """"tcp" if the path uses a stream, even if only between the peer and a relay. None if there is no path."""
    tcp_paths: tuple[str, ...] = ()
    """The names of up to 32 peers that this peer reports reaching over TCP."""
    why_no_stream: str | None = None
    """Why a tunnel that is not live cannot fall back to TCP."""
    port: int | None = None
    """The TCP and UDP port that the peer reports."""
    is_lossy: bool = False
    """Whether the path in use has heavy and lasting loss."""
    direct_loss: float | None = None
    """The heavy loss that was last seen on the direct path while its UDP port was open, even if that path has been
    left. It is 1 if only WireGuard's packets are dropped.
    """
    is_ephemeral: bool = False
    """Whether the peer runs with `--ephemeral`, so that it counts as removed once it has been silent for its lease."""
    has_namesake: bool = True
    """Whether messages add the ID, because another host has the same nickname or this one was removed."""
    firewall_drop: str | None = None
    """Which firewall is known to drop the packets that the connection or tunnel needs, and what to do."""
    has_vanished: bool = False
    """Whether the peer's agent and tunnel have been silent for an hour, or for its lease if that is shorter."""
    endpoint_is_nat: bool = False
    """Whether the address of `endpoint` is none of the peer's own, so that its other ports may lead elsewhere."""

    @property
    def display_name(self) -> str:
        return display_name(nickname=self.host, name=self.name, is_unique=not self.has_namesake)

    @property
    def host(self) -> str:
        """The peer's nickname, qualified with its cluster if the mesh spans several."""
        return in_cluster(self.nickname, self.cluster)


class IpamEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The addresses that one peer owns."""

    peer: str
    nickname: str
    ips: int
    """The number of addresses that the peer owns."""
    percent: float
    """The peer's share of the mesh's address range, from 0 to 100."""
    active: int | None
    """The number of addresses in use. None for peers other than this host."""
    reachable: bool
    ranges: tuple[str, ...]
    """The address blocks that the peer owns."""
    free: int | None = None
    """The number of free addresses, as last reported by the peer. None if unknown."""
    range_count: int = 0
    is_ephemeral: bool = False
    """Whether the owner runs with `--ephemeral`."""


class IpamGone(msgspec.Struct, frozen=True, kw_only=True):
    """A removed peer that still owns addresses."""

    peer: str
    nickname: str
    free_in_s: float
    """The minimum time until other peers can reuse the addresses."""


class IpamPending(msgspec.Struct, frozen=True, kw_only=True):
    """A pod that is waiting for an address."""

    ident: str
    reason: str
    waiting_s: float
    claims: str | None = None
    """The requested address, or None for any."""
    title: str | None = None
    """The pod's or container's display name."""
    problem: Problem | None = None
    """The `reason`, with its code and remedy."""


class IpamStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the address ring and of this host's allocations."""

    ready: bool
    status: str
    """Either "ready", or what address allocation is waiting for."""
    range: str
    """The IPv4 address range of the mesh."""
    ipv6_range: str | None
    ring_id: str | None
    """The ID of the address ring, identical on all hosts of a mesh. None until there is a ring."""
    entries: tuple[IpamEntry, ...]
    active: tuple[str, ...]
    """The addresses in use on this host."""
    pending: tuple[IpamPending, ...]
    findings: tuple[Problem, ...]
    """The address ring's problems."""
    gone: tuple[IpamGone, ...] = ()
    has_left: bool = False
    """Whether this host has left the mesh."""
    awaited: tuple[str, ...] = ()
    """The IDs of the unreachable permanent hosts that keep the addresses of ephemeral hosts from being reused."""
    disconnected: tuple[str, ...] = ()
    """The IPv4 addresses that this ephemeral host may not use, because its lease has expired or it has lost them."""


class StatusReport(msgspec.Struct, frozen=True, kw_only=True):
    """The status of an agent. Other services add further fields to the JSON. `ok` determines the exit status."""

    generated_at: float
    """The report's Unix time."""
    ok: bool
    """Whether the report has no problems."""
    verdict: str
    """A short summary: "all is well", or the number of problems."""
    problems: tuple[Problem, ...]
    """All problems, sorted by severity. Those that leave access open come first."""
    agent: AgentStatus
    encryption: EncryptionStatus
    router: RouterStatus
    peers: tuple[PeerStatus, ...]
    ipam: IpamStatus
    pods: tuple[PodStatus, ...]
    """The pods and containers on this host."""
    own_problems: tuple[Problem, ...] = ()
    """The problems that concern this host itself rather than other peers."""
    dns: DnsStatus | None = None
    """None if this host runs no DNS server."""
    policy: PolicyStatus | None = None
    routes: tuple[RouteStatus, ...] = ()
    invitations: tuple[InvitationStatus, ...] = ()
    """This host's open invitations and its last 100 closed ones, oldest first."""
    lines: tuple[tuple[str, str], ...] = ()
    """The label and text of further status lines, such as notes and missing kernel features."""
    connecting_s: float = 0.0
    """How long some peers have been connecting, or 0 once all are connected."""
    without_mesh_dns: tuple[str, ...] = ()
    """The IDs of this host's Docker containers that are in the mesh, but do not use its DNS server."""
    unknown_nodes: tuple[str, ...] = ()
    """Up to 20 Ready Kubernetes nodes whose condition `WeavemeshProblem` is stale or unknown."""

    @property
    def pods_without_devices(self) -> list[PodStatus]:
        return [pod for pod in self.pods if not pod.ident.startswith(DEVICE_IDENT)]

    @property
    def workload(self) -> str:
        """What the reporting host runs: "pod" on a Kubernetes node, and otherwise "container"."""
        return "pod" if any(peer.ourselves and peer.node is not None for peer in self.peers) else "container"
