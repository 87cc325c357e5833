"""Declares what weavemesh claims from the kernel, which it shares with every other program on the host. No I/O.

`make docs` generates the tables of docs/concepts/packets.md from this module, and tests/golden has the resulting rules.
A number must keep its meaning in the next release, because an agent takes over what its predecessor has left.
"""

from typing import Final, Literal

from msgspec import Struct

Family = Literal["inet", "netdev", "ip", "ip6", "bridge", "arp"]
Hook = Literal["prerouting", "input", "forward", "output", "postrouting", "ingress", "egress"]
ChainType = Literal["filter", "nat", "route"]

# -- marks ---------------------------------------------------------------------------------------------


class Mark(Struct, frozen=True):
    """Some bits of the packet mark or of the conntrack mark."""

    kind: Literal["packet", "conntrack"]
    mask: int
    purpose: str
    others: str
    """The programs that are known to use these bits."""
    is_transient: bool = False
    """True if the bits are used only within one table, on packets that no other mark applies to."""

    def holding(self, number: int) -> int:
        """Return the mark that has `number` in these bits."""
        return number * (self.mask & -self.mask)


# The low 16 bits belong to operators, kube-proxy (0xc000), portmap (0x2000) and Amazon's VPC CNI (0x80).
_ANYONE: Final = "operators, kube-proxy and most CNI plugins"
_UPPER_HALF: Final = "Calico and Cilium"
_THIRD_BYTE: Final = "Calico and Cilium; within Tailscale's mask"

DEVICE_GATE_MARK: Final = Mark("packet", 0x20000, "Lets a packet through the gate of the devices.", _THIRD_BYTE)
NODE_MARK: Final = Mark("packet", 0x100000, "Sends a packet for another cloud's node into the tunnel.", _THIRD_BYTE)
MESH_MARK: Final = Mark("packet", 0x200000, "Keeps a packet of the host in the mesh.", _THIRD_BYTE)
GATE_MARK: Final = Mark("packet", 0x400000, "Lets a packet through the gate of the policies.", _THIRD_BYTE)
GATE_BITS: Final = GATE_MARK.mask | DEVICE_GATE_MARK.mask
NODE_REPLY_MARK: Final = Mark("packet", 0x800000, "Lets a pod's reply to a far node leave as it came.", _THIRD_BYTE)
RELAYED_MARK: Final = Mark(
    "packet",
    0xFF000000,
    "Identifies a relayed packet (0x67), one for Podman's ports (0x68), or a DNS response that is sent again (0x69).",
    _UPPER_HALF,
)
RELAYED: Final = RELAYED_MARK.holding(0x67)
PUBLISHED: Final = RELAYED_MARK.holding(0x68)
RESENT: Final = RELAYED_MARK.holding(0x69)
RELAY_PAIR_MARK: Final = Mark("packet", 0x3FFF, "Selects a relayed packet's receiver.", _ANYONE, is_transient=True)
MULTICAST_MARK: Final = Mark("packet", 0xFFFFFFFF, "Carries a multicast frame's verdict.", _ANYONE, is_transient=True)
FROM_MESH_MARK: Final = Mark("conntrack", 0x200000, "Tags a connection from the mesh to the host.", _THIRD_BYTE)
GENERATION_MARK: Final = Mark("conntrack", 0x3F000000, "Holds the version of the policies that applied.", _UPPER_HALF)
INGRESS_MARK: Final = Mark("conntrack", 0x40000000, "Records that ingress rules allow a connection.", _UPPER_HALF)
EGRESS_MARK: Final = Mark("conntrack", 0x80000000, "Records that egress rules allow a connection.", _UPPER_HALF)
POLICY_MASK: Final = GENERATION_MARK.mask | INGRESS_MARK.mask | EGRESS_MARK.mask

# -- routing and other numbers -------------------------------------------------------------------------


class Number(Struct, frozen=True):
    """A number, or `count` consecutive ones."""

    kind: Literal[
        "routing table",
        "rule priority",
        "route protocol",
        "conntrack zone",
        "NFLOG group",
        "NFQUEUE queue",
        "xfrm policy priority",
    ]
    value: int
    purpose: str
    others: str = ""
    """The programs that are known to use this number."""
    count: int = 1
    is_in_containers: bool = False
    """True if the number is claimed in the network namespaces of containers, and not in the host's."""


ROUTE_PROTOCOL: Final = Number("route protocol", 87, "Identifies our routes and routing rules.")
NODE_TABLE: Final = Number("routing table", 6783, "Has other clouds' nodes, and blocks that the host's routes hide.")
OWN_TABLE: Final = Number("routing table", 6784, "Repeats the host's own routes that cover the mesh's range.")
CONTAINER_TABLE: Final = Number("routing table", 6785, "Has a copy of the routes to this host's containers.")
ROUTED_TABLE: Final = Number("routing table", 6786, "Leads routed networks into the tunnel, past the host's routes.")
FIRST_RULES: Final = Number(
    "rule priority",
    32761,
    "Lead to containers, gateways and far nodes, and past an overlap. They move to just before other programs' rules.",
    "wg-quick, and any rule that is added without a priority",
    count=5,
)
LAST_RULES: Final = Number("rule priority", 32765, "Keep ssh, DHCP and ICMP replies out of the tunnel.", "wg-quick")
COPIED_RULES: Final = Number(
    "rule priority", 678_300_000, "With an overlap, repeat the rules of other programs.", count=100_000
)
FALLBACK_ZONE: Final = Number("conntrack zone", 6783, "Tracks DNS queries while no agent runs.", "Open vSwitch")
DENIALS_LOG: Final = Number("NFLOG group", 6783, "Reports the packets that policies deny.")
REPORTS_LOG: Final = Number("NFLOG group", 6784, "Reports which multicast groups containers join.")
DOMAINS_LOG: Final = Number("NFLOG group", 6785, "Reports DNS lookups, for policies with domains.")
AGENT_LOCK: Final = Number("NFLOG group", 6786, "Logs nothing. Whoever binds it keeps an agent from starting.")
DOMAINS_QUEUE: Final = Number("NFQUEUE queue", 6783, "Holds a DNS response until its addresses are allowed.")
GATE_PRIORITY: Final = Number(
    "xfrm policy priority",
    6783,
    "Identifies the gate, which blocks the unmarked packets that policies govern, and those of devices.",
)
LOCALHOST_TABLE: Final = Number("routing table", 87, "Makes `localhost` IPv4 first.", is_in_containers=True)
LOCALHOST_RULES: Final = Number("rule priority", 0, "Put table 87 before `local`.", count=2, is_in_containers=True)
SOURCE_TABLES: Final = Number(
    "routing table", 87_000, "Plus an interface's index, has its default route.", is_in_containers=True
)
SOURCE_RULE: Final = Number("rule priority", 30_000, "Selects that table by source address.", is_in_containers=True)

# -- nftables tables -----------------------------------------------------------------------------------

PREFIX: Final = "weavemesh-"
"""Begins the names of all our tables, so that an agent finds them without stored state."""


class OwnTable(Struct, frozen=True):
    """An nftables table. `NftTableGuard` keeps each of them, and `agent.leftovers` removes all others with PREFIX."""

    name: str
    purpose: str
    family: Family = "inet"
    takes_over: bool = True
    """True if the previous agent's table is updated in place. A replacement would drop the packets in a queue."""
    mark_mask: int = 0
    """The conntrack bits that cache the table's verdicts, of which it always sets the highest.

    Such a table is replaced by creating its successor first. Their names end in `-a`, `-b` and so on.
    """
    protects_host: bool = False
    """True if the table matters even without containers, so that it stays if a boot has loaded a copy of it."""


GUARD: Final = OwnTable("weavemesh-guard", "Keeps packets from leaving unencrypted.", protects_host=True)
TRANSIT: Final = OwnTable("weavemesh-transit", "Keeps the host from becoming a router.", protects_host=True)
PODS: Final = OwnTable("weavemesh-pods", "Keeps forgers and outsiders from containers, and masquerades.")
PORTS: Final = OwnTable("weavemesh-published", "Leads published ports to containers.")
HOST_PORTS: Final = OwnTable("weavemesh-host-ports", "Keeps the mesh from the ports that firewalld closes.")
POLICY: Final = OwnTable("weavemesh-policy", "Enforces network policies.", takes_over=False, mark_mask=POLICY_MASK)
DOMAINS: Final = OwnTable("weavemesh-domains", "Shows the agent the DNS lookups that policies depend on.")
DNS: Final = OwnTable("weavemesh-dns", "Leads DNS queries to the agent's server.")
FALLBACK: Final = OwnTable("weavemesh-fallback", "Leads DNS queries to the host's resolver while no agent runs.")
BRIDGE_ADDRESSES: Final = OwnTable("weavemesh-bridge-addresses", "Closes the Docker addresses of mesh containers.")
BRIDGE_PORTS: Final = OwnTable("weavemesh-bridge-ports", "Keeps egress rules valid on Docker's bridges.", "bridge")
DEVICES: Final = OwnTable("weavemesh-devices", "Confines laptops and phones.")
RELAY: Final = OwnTable("weavemesh-relay", "Forwards encrypted packets between two other hosts.")
SERVICES: Final = OwnTable("weavemesh-services", "Chooses the source address of connections through Services.")
KUBELETS: Final = OwnTable("weavemesh-kubelets", "Carries connections to kubelets through the mesh.")
NODES: Final = OwnTable("weavemesh-nodes", "Carries connections to other clouds' nodes through the mesh.")
TRAFFIC: Final = OwnTable("weavemesh-traffic", "Counts the bytes in the tunnels, if the host serves metrics.")
REPORTS: Final = OwnTable("weavemesh-multicast-reports", "Shows the agent which groups containers join.")
ADMISSION: Final = OwnTable("weavemesh-multicast-hosts", "Checks the multicast packets of other hosts.")
COPIES: Final = OwnTable("weavemesh-multicast-copies", "Copies multicast packets to hosts and members.", "netdev")
MIRROR: Final = OwnTable("weavemesh-mirror", "Copies a container's packets to a collector.", "netdev", takes_over=False)

# -- stages: the base chains, in the order in which a packet meets them --------------------------------


class Stage(Struct, frozen=True):
    """A base chain. On each hook, the chains of all programs run by ascending priority, and any of them can drop.

    iptables has the priorities -300 (raw), -150 (mangle), -100 (destination NAT), 0 (filter) and 100 (source NAT).
    firewalld adds 10 to each. A `nat` chain always runs at -100 or 100, where its priority orders it only among the
    other `nat` chains, and the first translation wins.
    """

    hook: Hook
    priority: int
    table: OwnTable
    chain: str
    purpose: str
    type: ChainType = "filter"
    device: str = ""
    """The kind of interface for a `netdev` stage, which has one chain for each such interface."""


_VETH, _CAST = "a container's veth", "wmcast"
MIRROR_FROM: Final = Stage("ingress", 0, MIRROR, "from", "Copies what a container sends.", device=_VETH)
MULTICAST_FROM: Final = Stage("ingress", 10, COPIES, "from", "Copies a packet for a group to hosts.", device=_VETH)
MIRROR_EXIT: Final = Stage("ingress", 0, MIRROR, "exit", "Sends copies off, and admits nothing.", device="wmm*")
MULTICAST_FIRST: Final = Stage("ingress", -10, COPIES, "first", "Drops groups without members.", device=_CAST)
MULTICAST_MEMBER: Final = Stage("ingress", 0, COPIES, "member", "Gives one member its copy.", device=_CAST)
MULTICAST_LAST: Final = Stage("ingress", 10, COPIES, "last", "Drops the original.", device=_CAST)

PORT_SOURCES: Final = Stage("prerouting", -300, BRIDGE_PORTS, "prerouting", "Drops forged sources on a bridge port.")
NEW_PORTS: Final = Stage("input", -300, BRIDGE_PORTS, "input", "Holds back a new container until it has its rules.")

EXPIRED_FROM: Final = Stage("prerouting", -1010, DEVICES, "from-expired", "Drops what an expired device sends.")
DEVICE_QUERIES: Final = Stage("prerouting", -1000, DEVICES, "queries", "Readdresses a device's DNS query.")
RELAY_ARRIVING: Final = Stage("prerouting", -310, RELAY, "prerouting", "Readdresses a packet for a relay port.")
GROUP_REPORTS: Final = Stage("prerouting", -310, REPORTS, "prerouting", "Logs IGMP and MLD reports.")
NODE_ARRIVING: Final = Stage("prerouting", -305, NODES, "arriving", "Marks what nodes may send through the tunnel.")
SOURCES: Final = Stage("prerouting", -300, PODS, "sources", "Drops forged sources, and strays from the tunnel.")
FALLBACK_QUERIES: Final = Stage("prerouting", -290, FALLBACK, "questions", "Sorts DNS queries if no agent listens.")
DOMAIN_QUERIES: Final = Stage("prerouting", -290, DOMAINS, "questions", "Logs the DNS queries of containers.")
NODE_FORGED: Final = Stage("prerouting", -150, NODES, "forged", "Lets the address of a far node only reply.")
FALLBACK_DNAT: Final = Stage("prerouting", -130, FALLBACK, "prerouting", "Sends a query to the resolver.", "nat")
DNS_PIN: Final = Stage("prerouting", -120, DNS, "prerouting", "Keeps a published port 53 off our queries.", "nat")
PORTS_ARRIVING: Final = Stage("prerouting", -95, PORTS, "prerouting", "Translates a published port.", "nat")
KUBELET_FROM_PODS: Final = Stage("prerouting", -90, KUBELETS, "from_pods", "Leads to a kubelet's mesh address.", "nat")
KUBELET_FROM_MESH: Final = Stage("prerouting", -90, KUBELETS, "from_mesh", "Leads to this node's kubelet.", "nat")
LOCALHOST_REPLIES: Final = Stage("prerouting", -98, PORTS, "replies", "Makes a reply to `localhost` routable.")
EGRESS: Final = Stage("prerouting", -90, POLICY, "egress", "Applies the client's egress rules.")
NODE_FROM_PODS: Final = Stage("prerouting", -80, NODES, "from_pods", "Marks a pod's packet for a far node.")
UNROUTED: Final = Stage(
    "prerouting", 100, PODS, "unrouted", "Resets a connection without a route, or whose pod is gone."
)
GATE: Final = Stage("prerouting", 2000, POLICY, "gate", "Marks the packets of selected containers for the gate.")
DEVICE_GATE: Final = Stage("prerouting", 2010, DEVICES, "gate", "Marks the packets of devices for the gate.")

FROM_MESH: Final = Stage("input", -150, GUARD, "from_mesh", "Tags a connection whose replies belong in the mesh.")
DEVICE_INPUT: Final = Stage("input", -20, DEVICES, "input", "Keeps devices from this host's ports.")
BRIDGED_INPUT: Final = Stage("input", -20, POLICY, "bridged-input", "Applies egress rules on Docker's bridges.")
TO_HOST: Final = Stage("input", -15, POLICY, "to-host", "Applies the policies for this host.")
MULTICAST_INPUT: Final = Stage("input", -10, ADMISSION, "input", "Checks the source and rate of multicast.")
PODS_INPUT: Final = Stage("input", 0, PODS, "input", "Closes port 6783 to the mesh, and the mesh to outsiders.")
FIREWALLD_INPUT: Final = Stage("input", 20, HOST_PORTS, "input", "Admits the mesh as firewalld's default zone would.")
BOOT_CLIENTS: Final = Stage("input", 50, GUARD, "clients", "At boot, notes the clients that firewalls have admitted.")
TRAFFIC_INPUT: Final = Stage("input", 60, TRAFFIC, "to_host", "Counts what the host receives from the tunnel.")
NODE_TO_HOST: Final = Stage("input", 100, NODES, "to_host", "Gives a far node its own address back.", "nat")
LOCALHOST_INPUT: Final = Stage("input", 110, PORTS, "input", "Gives a reply to `localhost` its address back.")
DNS_QUERIES: Final = Stage("input", 1000, DNS, "questions", "Moves a query from port 53 to the agent's port.")
FALLBACK_INPUT: Final = Stage("input", 1001, FALLBACK, "input", "Readdresses a query to a resolver on loopback.")

PODS_FORWARD: Final = Stage("forward", -150, PODS, "forward", "Rejects outsiders, and clamps the TCP MSS.")
DEVICE_FORWARD: Final = Stage("forward", -20, DEVICES, "forward", "Limits what devices reach.")
BRIDGED_FORWARD: Final = Stage("forward", -20, POLICY, "bridged-forward", "Applies egress rules on Docker's bridges.")
INGRESS: Final = Stage("forward", -10, POLICY, "ingress", "Applies the server's ingress rules.")
PORTS_FORWARD: Final = Stage("forward", -5, PORTS, "forward", "Marks a client of Podman's ports for your firewall.")
TO_BRIDGE: Final = Stage("forward", 0, BRIDGE_ADDRESSES, "forward", "Admits only replies and published ports.")
PORTS_FILTERED: Final = Stage("forward", 50, PORTS, "filtered", "Removes the mark of a client of Podman's ports.")
TRANSIT_FORWARD: Final = Stage("forward", 100, TRANSIT, "forward", "Drops what the host would route for others.")
TRAFFIC_FORWARD: Final = Stage("forward", 200, TRAFFIC, "arriving", "Counts what containers receive from the tunnel.")

FALLBACK_OUTPUT: Final = Stage("output", -1001, FALLBACK, "output", "Readdresses a response from loopback.", "route")
DNS_RESPONSES: Final = Stage("output", -1000, DNS, "answers", "Moves the agent's response back to port 53.")
DOMAIN_RESENT: Final = Stage("output", -320, DOMAINS, "resent", "Exempts a repeated DNS response from conntrack.")
RELAY_OUTPUT: Final = Stage("output", -310, RELAY, "output", "Exempts the relay's own packets from conntrack.")
LOCALHOST_REQUESTS: Final = Stage("output", -110, PORTS, "requests", "Makes a packet from `localhost` routable.")
DNS_PIN_OUTPUT: Final = Stage("output", -120, DNS, "output", "Keeps a published port 53 off our queries.", "nat")
PORTS_OUTPUT: Final = Stage("output", -95, PORTS, "output", "Translates a published port for the host.", "nat")
KUBELET_FROM_HOST: Final = Stage("output", -90, KUBELETS, "from_host", "Leads to a kubelet's mesh address.", "nat")
NODE_FROM_HOST: Final = Stage("output", -80, NODES, "from_host", "Marks the host's packet for a far node.", "route")
STEERING: Final = Stage("output", -75, GUARD, "steering", "Marks what must not bypass the tunnel.", "route")
HOST_REPLIES: Final = Stage("output", -15, POLICY, "host-replies", "Ends a denied connection to this host.")
PODS_OUTPUT: Final = Stage("output", 0, PODS, "output", "Keeps WireGuard's own packets out of the tunnel.")

FROM_BRIDGE: Final = Stage("postrouting", -150, PODS, "routed", "Drops forged sources that are routed off a bridge.")
LEAVING: Final = Stage("postrouting", 0, GUARD, "leaving", "Drops what would leave unencrypted.")
TRAFFIC_LEAVING: Final = Stage("postrouting", 50, TRAFFIC, "leaving", "Counts what is sent into the tunnel.")
# No nat chain can have a lower priority.
INTO_TUNNEL: Final = Stage("postrouting", -199, PODS, "into_tunnel", "Keeps others from the host's address.", "nat")
PORTS_SNAT: Final = Stage("postrouting", 80, PORTS, "postrouting", "Hides `localhost`, and a hairpin's client.", "nat")
FALLBACK_SNAT: Final = Stage("postrouting", 90, FALLBACK, "postrouting", "Masquerades a diverted DNS query.", "nat")
KEEP_SOURCE: Final = Stage("postrouting", 90, SERVICES, "keep_source", "Keeps kube-proxy from hiding a pod.", "nat")
MASQUERADE: Final = Stage("postrouting", 110, PODS, "postrouting", "Masquerades what leaves the mesh.", "nat")
SERVICE_SNAT: Final = Stage("postrouting", 120, SERVICES, "into_tunnel", "Gives a client a mesh address.", "nat")
NODE_SNAT: Final = Stage("postrouting", 120, NODES, "into_tunnel", "Gives this node a mesh address.", "nat")
RELAY_LEAVING: Final = Stage("postrouting", 110, RELAY, "postrouting", "Makes this host a relayed packet's source.")
NODE_LEAVING: Final = Stage("postrouting", 130, NODES, "leaving", "Drops what would reach a far node unencrypted.")
TRANSIT_LEAVING: Final = Stage("postrouting", 140, TRANSIT, "leaving", "Drops a VPN's packets unless they got NAT.")
DOMAIN_RESPONSES: Final = Stage("postrouting", 200, DOMAINS, "answers", "Logs or holds a DNS response.")
EXPIRED_TO: Final = Stage("postrouting", 990, DEVICES, "to-expired", "Drops what is sent to an expired device.")
DEVICE_RESPONSES: Final = Stage("postrouting", 1000, DEVICES, "responses", "Readdresses a DNS response to a device.")

MIRROR_TO: Final = Stage("egress", 0, MIRROR, "to", "Copies what a container receives.", device=_VETH)

HARMLESS_TIES: Final = {
    (RELAY_ARRIVING, GROUP_REPORTS): "One takes only UDP, and the other only IGMP and MLD.",
    (FALLBACK_QUERIES, DOMAIN_QUERIES): "The first acts only while no agent runs, and then nobody reads the log.",
    (KUBELET_FROM_PODS, KUBELET_FROM_MESH): "They take packets from different interfaces.",
    (DEVICE_INPUT, BRIDGED_INPUT): "One judges only devices, and the other only Docker's containers.",
    (DEVICE_FORWARD, BRIDGED_FORWARD): "One judges only devices, and the other only Docker's containers.",
    (FALLBACK_SNAT, KEEP_SOURCE): "Both match only if the resolver is a pod, and its response returns either way.",
    (SERVICE_SNAT, NODE_SNAT): "Both masquerade in the same way.",
}
"""Stages with the same hook and priority run in the order in which they were written. Each pair says why that is safe.
"""

MARKS: Final = tuple(value for value in globals().values() if isinstance(value, Mark))
NUMBERS: Final = tuple(value for value in globals().values() if isinstance(value, Number))
TABLES: Final = tuple(value for value in globals().values() if isinstance(value, OwnTable))
STAGES: Final = tuple(value for value in globals().values() if isinstance(value, Stage))
