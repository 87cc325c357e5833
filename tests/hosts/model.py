"""The terms in which `table.py` describes a host. This module does no I/O."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from ipaddress import ip_interface, ip_network

DEFAULT_RANGE = ip_network("10.32.0.0/12")
HOST, GATEWAY = "192.0.2.10", "192.0.2.1"
FAR, LAN = "far", "lan"
MEMBERS = ("peer", "branch")
"""The boxes that can run weavemesh."""


@dataclass(frozen=True)
class Box:
    """Another machine, a guest or a container. One that has the name of a usual box replaces it."""

    name: str
    address: str
    link: str = FAR
    """FAR is behind the router, and LAN beside the host. Anything else names an earlier box, which becomes its router,
    or an interface of the host.
    """
    _: KW_ONLY
    gateway: str = ""
    serves_dns: bool = False
    host_address: str = ""
    """The address by which it knows the host, if that is not `Host.address`."""
    is_hidden: bool = False
    """True if no route, setting or open connection of the host reveals its address."""

    @property
    def ip(self):
        return ip_interface(self.address).ip


@dataclass(frozen=True)
class Flow:
    """A request and its response, between two of the boxes, `host` and `router`."""

    client: str
    server: str
    protocol: str = "tcp"
    port: int = 0
    """0 is any free port."""
    at: str = ""
    """The address that the client uses, if that is not the server's usual one."""

    def __str__(self):
        port = f" port {self.port}" if self.port else ""
        return f"{self.protocol}{port} from {self.client} to {self.server} {self.at}".strip()


@dataclass(frozen=True)
class Login:
    """A new ssh session from a box to the host."""

    client: str

    def __str__(self):
        return f"a new ssh session from {self.client}"


@dataclass(frozen=True)
class Session:
    """An ssh session from a box that stays open until the host boots."""

    client: str

    def __str__(self):
        return f"the open ssh session from {self.client}"


@dataclass(frozen=True)
class Lookup:
    """A name is resolved with glibc. The host uses its own resolvers, and a box asks the host."""

    client: str = "host"

    def __str__(self):
        return f"DNS for {self.client}"


@dataclass(frozen=True)
class Multicast:
    """A datagram from one container to a multicast group that another has joined."""

    sender: str
    member: str
    group: str

    def __str__(self):
        return f"multicast from {self.sender} to {self.member}"


@dataclass(frozen=True)
class Relayed:
    """The tunnel between two boxes runs over UDP through the host. A flow alone would also pass over TCP."""

    sender: str
    receiver: str

    def __str__(self):
        return f"the relayed UDP path from {self.sender} to {self.receiver}"


@dataclass(frozen=True)
class Event:
    """Something that another program on the host does now and then. Closed flows may arrive while it runs."""

    name: str
    script: str


@dataclass(frozen=True)
class Conflict:
    """A trait that costs the `visitors` their published port once the host has a policy. `status` must name it."""

    code: str
    cause: str
    """What the problem's sentence must contain."""
    advice: str
    """What its remedy must contain."""
    fix: str
    """The script that follows this advice."""


def ssh_from(client):
    return Login(client), Session(client)


NTP = Flow("host", "clock", "udp", 123)
USUAL_BOXES = (
    # The neighbour tries to use the host as its router.
    Box("neighbour", "192.0.2.20/24", LAN, gateway=HOST),
    Box("operator", "198.51.100.7"),
    Box("resolver", "198.51.100.53", serves_dns=True),
    Box("clock", "198.51.100.123"),
    Box("web", "198.51.100.80"),
    Box("peer", "203.0.113.2"),
)
USUAL_CHECKS = (
    *ssh_from("neighbour"),
    *ssh_from("operator"),
    Lookup(),
    NTP,
    Flow("host", "web"),
    Flow("host", "router"),
    Flow("host", "router", "udp"),
)


@dataclass(frozen=True)
class Host:
    """How a host differs from a plain one, which has the address HOST on eth0 and a default route through GATEWAY."""

    name: str
    _: KW_ONLY
    trait: str = ""
    """The script that makes the difference. It runs at each boot, or while the agent runs."""
    setup: str = ""
    """A script that always runs before weavemesh."""
    install: Callable | None = None
    """A function that installs programs on the host's machine, before each boot."""
    events: tuple[Event, ...] = ()
    follows_agent: bool = False
    """True if the trait appears after the agent at a boot, as containers and VPNs do."""
    address: str = HOST
    gateway: str = GATEWAY
    """The host's address and gateway once it has the trait."""
    boxes: tuple[Box, ...] = ()
    router: str = ""
    """A script for the router, whose interface in the LAN is `lan`. All scripts share the directory $SHARED."""
    routed: str = ""
    """A network that the mesh routes through the peer."""
    works: tuple = ()
    """What must keep working, beside USUAL_CHECKS."""
    may_lose: tuple[Flow, ...] = ()
    """What an overlap with the mesh's range may cost, provided that `status` names it."""
    may_refuse: bool = False
    """True if joining may be refused, before anything has changed."""
    closed: tuple[Flow, ...] = ()
    """What must never arrive, over TCP or UDP."""
    opening: str = "nft flush ruleset"
    """The script that lets the closed flows arrive, which proves that only the host keeps them out."""
    tries_roles: bool = False
    """True if the host is also tried in every role of `roles.py`."""
    visitors: tuple[str, ...] = ()
    """The boxes that use a mesh container's published port in those roles, beside the operator."""
    conflict: Conflict | None = None
    needs: tuple[str, ...] = ()
    """The programs that the scripts run."""
    without: tuple[str, ...] = ()
    """The histories that make no sense for this host."""

    @property
    def all_boxes(self):
        return {box.name: box for box in (*USUAL_BOXES, *self.boxes)}

    @property
    def overlap(self):
        """The addresses of boxes that lie in the default range, and that weavemesh can know."""
        return [box.ip for box in self.all_boxes.values() if box.ip in DEFAULT_RANGE and not box.is_hidden]
