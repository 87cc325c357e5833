"""The terms in which `table.py` describes a host. This module does no I/O."""

from dataclasses import KW_ONLY, dataclass
from ipaddress import ip_interface, ip_network

DEFAULT_RANGE = ip_network("10.32.0.0/12")
HOST, GATEWAY = "192.0.2.10", "192.0.2.1"
FAR, LAN = "far", "lan"


@dataclass(frozen=True)
class Box:
    """Another machine, a guest or a container. One that has the name of a usual box replaces it."""

    name: str
    address: str
    link: str = FAR
    """FAR is behind the router, and LAN beside the host. Anything else names an interface of the host."""
    _: KW_ONLY
    gateway: str = ""
    serves_dns: bool = False
    host_address: str = ""
    """The address by which it knows the host, if that is not `Host.address`."""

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
    needs: tuple[str, ...] = ()
    """The programs that the scripts run."""
    known_limit: str = ""
    """Why weavemesh admits the closed flows of this host. That alone then counts as an expected failure."""
    without: tuple[str, ...] = ()
    """The histories that make no sense for this host."""

    @property
    def all_boxes(self):
        return {box.name: box for box in (*USUAL_BOXES, *self.boxes)}

    @property
    def overlap(self):
        """The addresses of boxes that lie in the default range."""
        return [box.ip for box in self.all_boxes.values() if box.ip in DEFAULT_RANGE]
