"""Clouds as providers build them: each machine has only a private address, and a router translates it.

    n1 172.21.0.11 ─┬─ cloud1 ─── the internet ─── cloud2 ─┬─ n2 172.22.0.12
    n3 172.21.0.13 ─┘  1:1 NATs                shared NAT  └─ n4 172.22.0.14

The machines of a cloud share a subnet. Packets for another cloud's private addresses are dropped without an ICMP error.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal

from tests.toolkit.lab import Lab, Machine
from tests.toolkit.nat import Internet, NatKind, Site, configure_router

CloudKind = Literal["one-to-one"] | NatKind
"""`one-to-one` has a 1:1 NAT for each machine, and a security group. With `none`, the machines have public addresses on
their interfaces. The other kinds have one shared NAT."""
TWO_CLOUDS: tuple[CloudKind, ...] = ("one-to-one", "symmetric")
"""The usual layout. A provider's NAT gateway is symmetric."""
BRIDGE = "lan0"
"""The interface of a router to which the machines are connected."""

_SETTINGS = """
for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/send_redirects; done
[ ! -d /proc/sys/net/bridge ] || echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables
"""
_EDGE = """
table ip wm_cloud {{
  chain input {{ type filter hook input priority filter; iif "wan" drop; }}
  chain forward {{
    type filter hook forward priority filter - 1;
    oif "wan" ip saddr != {network} drop
    oif "wan" ip daddr {{ 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 }} drop
  }}
}}
"""
_ONE_TO_ONE = """
table ip wm_nat {
  map inward { type ipv4_addr : ipv4_addr; }
  map outward { type ipv4_addr : ipv4_addr; }
  chain pre { type nat hook prerouting priority dstnat; dnat to ip daddr map @inward; }
  chain post {
    type nat hook postrouting priority srcnat;
    oif "wan" snat to ip saddr map @outward
    ct status dnat snat to ip saddr map @outward
  }
  chain security_group {}
  chain forward {
    type filter hook forward priority filter; policy drop;
    ct state established,related accept
    oif "wan" accept
    ct status dnat jump security_group
  }
}
"""


@dataclass(frozen=True)
class Rule:
    """An inbound rule of a security group."""

    ports: str
    """Such as `6783, 26783-26910`."""
    protocol: str
    sources: Sequence[str]


@dataclass
class Cloud(Site):
    """A private network whose machines share one NAT."""

    numbers: dict[str, int] = field(default_factory=dict)
    """The last number of each machine's private address, by its name."""

    @property
    def network(self) -> str:
        return f"{self.lan}.0.0/16"

    @property
    def gateway(self) -> str:
        return f"{self.lan}.0.1"

    def inside_address(self, host: Machine) -> str:
        return f"{self.lan}.0.{self.numbers[host.name]}"

    def public_address(self, _host: Machine) -> str:
        """The source that the internet sees."""
        return self.address

    def add(self, host: Machine, number: int) -> None:
        """Translate the address of a machine. It takes the place of an earlier one of this name."""
        if host.name in self.numbers:
            self.hosts[list(self.numbers).index(host.name)] = host
        else:
            self.numbers[host.name] = number
            self.hosts.append(host)
            self._translate(host)

    def _translate(self, _host: Machine) -> None:
        configure_router(self)


@dataclass
class OneToOneCloud(Cloud):
    """A private network with a 1:1 NAT for each machine. Its security group denies what `allow` has not allowed.

    As on AWS, a packet for a public address passes the security group even if it comes from the same cloud, or the same
    machine. Its source is then the sender's public address.
    """

    first_public: int = 0

    def public_address(self, host: Machine) -> str:
        return f"203.0.113.{self.first_public + self.numbers[host.name]}"

    def allow(self, rules: Iterable[Rule]) -> None:
        """Add rules to the security group."""
        # The router translates the source of a local packet only after it has filtered it.
        private = {self.public_address(host): self.inside_address(host) for host in self.hosts}
        for rule in rules:
            sources = ", ".join(private.get(source, source) for source in rule.sources)
            match = f"ip saddr {{ {sources} }} {rule.protocol} dport {{ {rule.ports} }}"
            self.router.nft(f"add rule ip wm_nat security_group {match} accept")

    def _translate(self, host: Machine) -> None:
        private, public = self.inside_address(host), self.public_address(host)
        self.router.nft(f"add element ip wm_nat inward {{ {public} : {private} }}")
        self.router.nft(f"add element ip wm_nat outward {{ {private} : {public} }}")


class Clouds(Internet):
    """The internet, with the routers `cloud1`, `cloud2` and so on. Their networks are 172.21.0.0/16 and following.

    With `same_range`, all have the first of these networks.
    """

    def __init__(self, lab: Lab, *, same_range: bool = False) -> None:
        super().__init__(lab)
        self._clouds = 0
        self._same_range = same_range

    def add_cloud(self, kind: CloudKind) -> Cloud | None:
        """Add a cloud without machines. The kind `none` needs no router, and gives None."""
        if kind == "none":
            return None
        self._clouds += 1
        router = self._lab.machine(f"cloud{self._clouds}", forwarding=True)
        lan = "172.21" if self._same_range else f"172.{20 + self._clouds}"
        address = self.attach(router)
        if kind == "one-to-one":
            cloud = OneToOneCloud(router, address, "full-cone", True, lan, first_public=32 * (self._clouds - 1))
            self.core.ip("route", "add", f"203.0.113.{cloud.first_public}/27", "via", address)
            router.run("nft", "-f", "-", stdin=_ONE_TO_ONE)
        else:
            cloud = Cloud(router, address, kind, False, lan)
        router.run("sh", "-ec", _SETTINGS)
        router.run("nft", "-f", "-", stdin=_EDGE.format(network=cloud.network))
        # Without a fixed address, the bridge takes that of a port.
        router.ip("link", "add", BRIDGE, "up", "address", f"02:00:00:00:00:{self._clouds:02x}", "type", "bridge")
        router.ip("address", "add", f"{cloud.gateway}/24", "dev", BRIDGE)
        return cloud

    def connect(self, cloud: Cloud, machine: Machine, number: int) -> str:
        """Connect a machine to a cloud. Returns its private address, which ends with `number`."""
        cloud.add(machine, number)
        address, port = cloud.inside_address(machine), f"port{number}"
        # The port may be left from an earlier machine with this number.
        cloud.router.run("ip", "link", "delete", port, check=False)
        self._lab.wire(machine, f"eth0={address}/24", cloud.router, port)
        cloud.router.ip("link", "set", port, "master", BRIDGE)
        machine.ip("route", "add", "default", "via", cloud.gateway)
        return address
