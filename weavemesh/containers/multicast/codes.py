"""Problem codes for multicast."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

MULTICAST_FAILED = Code(
    name="multicast-failed",
    severity="fault",
    meaning="The kernel rejects the multicast device, so local containers receive no multicast.",
    cause="It needs the vxlan module and UDP port 6785. `ss -ulpn sport = :6785` shows the port's owner.",
    remedy="Load the module or free the port. The agent retries.",
)
MULTICAST_ROUTE_FAILED = Code(
    name="multicast-route-failed",
    severity="fault",
    meaning="The agent cannot add multicast routes to a container, which may then join groups on the wrong interface.",
    cause="The agent needs /dev/net/tun to enter the container's network namespace.",
    remedy="Load the tun module and restart the agent, or make the application select the mesh interface.",
    node_note=node.RESTART,
)
MULTICAST_TOO_LARGE = Code(
    name="multicast-too-large",
    severity="fault",
    meaning="Multicast packets exceeded a local receiver's MTU and were dropped.",
    cause="The sender's host has a larger MTU. Its agent caps the multicast route's MTU, but Linux ignores routes for "
    "sockets that bind an address without selecting an interface.",
    remedy="Set IP_MULTICAST_IF in the sender, send smaller datagrams, or run the same `weavemesh set --mtu BYTES` on "
    "all hosts and restart their agents.",
    node_remedy="set IP_MULTICAST_IF in the sender, send smaller datagrams, or give all hosts the same MTU; "
    f"{node.option('mtu')}",
)
MULTICAST_TOO_FAST = Code(
    name="multicast-too-fast",
    severity="fault",
    meaning="Another host exceeds the per-host multicast rate limit. The excess is dropped.",
    cause="`weavemesh status multicast` on that host counts packets per group.",
    remedy="Send fewer, larger packets, or send from several hosts.",
)
TOO_MANY_GROUPS = Code(
    name="too-many-groups",
    severity="fault",
    meaning="Local containers have joined more multicast groups than this host can announce, so they miss some groups' "
    "packets.",
    cause="The limits in docs/reference/known-limits.md are lower for random group addresses. Members with the most "
    "groups lose their newest ones.",
    remedy="Join fewer groups, or run some members on other hosts.",
)
