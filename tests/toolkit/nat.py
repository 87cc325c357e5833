"""Simulates the internet with real packets: hosts behind all kinds of NAT, in namespaces with nftables.

`Internet` is one machine that forwards between all others. A public host is connected to it directly. A `Site` is a
router with one public address, and the hosts behind it. The rules of the router decide its kind of NAT (RFC 4787):

- Mapping: the *cone* NATs use the same outside port of a host for all destinations (endpoint-independent). Linux does
  not guarantee that, so each host gets a fixed outside port here, which differs from the inside port. `symmetric` uses
  a random port for each destination (address- and port-dependent).
- Filtering: `full-cone` accepts packets from everybody. `address-restricted` accepts them from each address to which
  the host has sent, from any port. `port-restricted` and `symmetric` only accept answers.
- Hairpin: whether hosts behind one router reach each other at their outside addresses.

A packet that the filter drops creates no connection tracking entry. Such an entry could take the port that the mapping
needs.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, get_args

from tests.toolkit.agent import SECRET_FILE, addresses_of
from tests.toolkit.lab import Lab, Machine, wait_until
from weavemesh.credentials.cluster_secret import ClusterSecret

NatKind = Literal["none", "full-cone", "address-restricted", "port-restricted", "symmetric"]
KINDS: tuple[NatKind, ...] = get_args(NatKind)

PORT = 6783
"""The inside port with a fixed mapping: that of the tunnels."""
_FIRST_OUTSIDE_PORT = 20000
"""The n-th host behind a router has this outside port plus n."""


def is_direct_possible(one: NatKind, other: NatKind) -> bool:
    """Whether two hosts behind such NATs can have a direct path.

    Each end must either predict the port of the other's packets, or have a NAT that accepts packets from any port. The
    random port of a symmetric NAT cannot be predicted.

    >>> is_direct_possible("symmetric", "address-restricted"), is_direct_possible("symmetric", "port-restricted")
    (True, False)
    """
    kinds = {one, other}
    return "symmetric" not in kinds or bool(kinds & {"none", "full-cone", "address-restricted"})


@dataclass
class Site:
    """A router with one public address, and the hosts behind it."""

    router: Machine
    address: str
    """Public, or an address behind the next router."""
    kind: NatKind
    hairpin: bool
    lan: str
    """The first two numbers of the inside addresses."""
    hosts: list[Machine] = field(default_factory=list)

    def outside_port(self, host: Machine) -> int:
        """The outside port for PORT of a host behind a cone NAT."""
        return _FIRST_OUTSIDE_PORT + self.hosts.index(host)

    def inside_address(self, host: Machine) -> str:
        return f"{self.lan}.{self.hosts.index(host)}.2"


class Internet:
    """One router that forwards between all public machines. It is made in a `Lab`, and ends with it."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.core = lab.machine("internet", forwarding=True)
        self._legs = 0
        self._lans = 0
        self._addresses: dict[Machine, str] = {}
        self._leg_names: dict[Machine, str] = {}
        self.core.run("nft", "-f", "-", stdin=_CORE)

    def public(self, name: str) -> Machine:
        """A host with a public address."""
        machine = self._lab.machine(name)
        self.attach(machine)
        return machine

    def address(self, machine: Machine) -> str:
        """The address of a public host or a router."""
        return self._addresses[machine]

    def leg(self, machine: Machine) -> str:
        """The interface of `core` that leads to a public host or a router."""
        return self._leg_names[machine]

    def site(self, name: str, kind: NatKind, *, hairpin: bool = False, behind: Site | None = None) -> Site:
        """A router with this kind of NAT and no hosts. With `behind`, it is behind another router."""
        router = self._lab.machine(name, forwarding=True)
        self._lans += 1
        lan = f"10.{100 + self._lans}"
        if behind is None:
            address = self.attach(router)
        else:
            address = self.plug_in(behind, router)
        site = Site(router, address, kind, hairpin, lan)
        configure_router(site)
        return site

    def host(self, name: str, site: Site) -> Machine:
        """A new host behind a router."""
        machine = self._lab.machine(name)
        self.plug_in(site, machine)
        return machine

    def behind(self, name: str, kind: NatKind) -> Machine:
        """A host behind its own router; for the kind `none`, a public host."""
        return self.public(name) if kind == "none" else self.host(name, self.site(f"nat-{name}", kind))

    def renumber(self, machine: Machine) -> str:
        """Replace the address of a public host."""
        machine.ip("link", "delete", "wan")
        return self.attach(machine)

    def block(self, source: str, destination: str, *, protocol: str = "udp") -> None:
        """Drop packets of this protocol from one address to another, in this direction."""
        self._rule("blocked", f"{protocol} . {source} . {destination}")

    def unblock(self, source: str, destination: str, *, protocol: str = "udp") -> None:
        """Undo `block`."""
        self._rule("blocked", f"{protocol} . {source} . {destination}", verb="delete")

    def allow_jumbo_frames(self, machine: Machine, packet_bytes: int) -> None:
        """Set the MTU of the link to a public host. Call it before the agent starts."""
        machine.ip("link", "set", "wan", "mtu", str(packet_bytes))
        self.core.ip("link", "set", self._leg_names[machine], "mtu", str(packet_bytes))

    def set_mtu(self, machine: Machine, packet_bytes: int) -> None:
        """Limit the size of packets to a public host or a router. Larger ones are fragmented, or dropped without an
        ICMP message.
        """
        leg = self._leg_names[machine]
        self.core.ip("route", "replace", f"{self.address(machine)}/32", "dev", leg, "mtu", "lock", str(packet_bytes))

    def drop_fragments(self, machine: Machine) -> None:
        """Drop fragments in front of the host, as many firewalls do."""
        machine.run("nft", "-f", "-", stdin=_NO_FRAGMENTS)

    def reset_mtu(self, machine: Machine) -> None:
        """Undo `set_mtu`."""
        self.core.ip("route", "delete", f"{self.address(machine)}/32")

    def isolate(self, address: str, *, allowed: Sequence[str]) -> None:
        """Drop all UDP packets from and to this address, except those of the allowed ones."""
        self.core.run("nft", f"add element ip wm_lab locked {{ {address} }}")
        for other in allowed:
            self._rule("friends", f"{address} . {other}")
            self._rule("friends", f"{other} . {address}")

    def _rule(self, name: str, element: str, *, verb: str = "add") -> None:
        self.core.run("nft", f"{verb} element ip wm_lab {name} {{ {element} }}")

    def attach(self, machine: Machine) -> str:
        """Connect a machine to the internet; return its address."""
        number = self._legs
        self._legs += 1
        base = f"198.51.{100 + number // 64}"
        near, far = f"{base}.{number % 64 * 4 + 1}", f"{base}.{number % 64 * 4 + 2}"
        self._lab.wire(machine, f"wan={far}/30", self.core, f"leg{number}={near}/30")
        machine.ip("route", "add", "default", "via", near)
        self._addresses[machine] = far
        self._leg_names[machine] = f"leg{number}"
        return far

    def plug_in(self, site: Site, machine: Machine) -> str:
        """Connect a machine to a router; return its address there."""
        number = len(site.hosts)
        near, far = f"{site.lan}.{number}.1", f"{site.lan}.{number}.2"
        self._lab.wire(machine, f"wan={far}/24", site.router, f"lan{number}={near}/24")
        machine.ip("route", "add", "default", "via", near)
        site.hosts.append(machine)
        configure_router(site)
        return far


def configure_router(site: Site) -> None:
    """Load the rules for the hosts that a site has now."""
    site.router.run("nft", "-f", "-", stdin=_router_rules(site))


_CORE = """
table ip wm_lab {
  set blocked { type inet_proto . ipv4_addr . ipv4_addr; }
  set locked { type ipv4_addr; }
  set friends { type ipv4_addr . ipv4_addr; }
  chain forward {
    type filter hook forward priority filter;
    meta l4proto . ip saddr . ip daddr @blocked drop
    meta l4proto udp ip saddr . ip daddr @friends accept
    meta l4proto udp ip saddr @locked drop
    meta l4proto udp ip daddr @locked drop
  }
  chain output {
    type filter hook output priority filter;
    icmp type destination-unreachable icmp code 4 drop
  }
}
"""


_NO_FRAGMENTS = """
table ip wm_fragments {
  chain prerouting { type filter hook prerouting priority -450; ip frag-off & 0x3fff != 0 drop; }
}
"""


def _router_rules(site: Site) -> str:
    """All rules of a router. They replace the old ones, and with them the state of all flows."""
    mapped = [(site.inside_address(host), site.outside_port(host)) for host in site.hosts]
    outward = ", ".join(f"{inside} . {PORT} : {site.address} . {port}" for inside, port in mapped)
    inward = ", ".join(f"{port} : {inside} . {PORT}" for inside, port in mapped)
    is_cone = site.kind != "symmetric" and bool(mapped)
    let_in = {
        "full-cone": 'iif "wan" dnat ip to udp dport map @inward',
        "address-restricted": 'iif "wan" ip saddr . udp dport @spoken_to dnat ip to udp dport map @inward',
    }.get(site.kind, "")
    turn_round = f'iifname "lan*" ip daddr {site.address} dnat ip to udp dport map @inward' if site.hairpin else ""
    return f"""
table ip wm_nat
delete table ip wm_nat
table ip wm_nat {{
  map outward {{ type ipv4_addr . inet_service : ipv4_addr . inet_service; {_elements(outward)} }}
  map inward {{ type inet_service : ipv4_addr . inet_service; {_elements(inward)} }}
  set spoken_to {{ type ipv4_addr . inet_service; flags dynamic,timeout; timeout 2m; }}
  chain pre {{
    type nat hook prerouting priority dstnat;
    {let_in if is_cone else ""}
    {turn_round if is_cone else ""}
  }}
  chain post {{
    type nat hook postrouting priority srcnat;
    {'oif "wan" snat ip to ip saddr . udp sport map @outward' if is_cone else ""}
    {'oifname "lan*" ct status dnat snat ip to ip saddr . udp sport map @outward' if is_cone else ""}
    oif "wan" masquerade {"random,fully-random" if site.kind == "symmetric" else ""}
  }}
  chain remember {{
    type filter hook postrouting priority srcnat + 10;
    oif "wan" meta l4proto udp update @spoken_to {{ ip daddr . udp sport }}
  }}
  chain input {{ type filter hook input priority filter; iif "wan" meta l4proto udp drop; }}
  chain forward {{
    type filter hook forward priority filter;
    ct status dnat accept
    iif "wan" ct state new drop
  }}
}}
"""


def _elements(text: str) -> str:
    return f"elements = {{ {text} }};" if text else ""


class NatLab:
    """Agents behind NATs, started as users do it. The public peer `hub` can be reached by all others."""

    def __init__(self, lab: Lab) -> None:
        self.internet = Internet(lab)
        self._secret = ClusterSecret.generate().text()
        self.hub = self.equip(self.internet.public("hub"))

    def equip(self, machine: Machine) -> Machine:
        """Write the cluster secret to the machine."""
        machine.write_file(SECRET_FILE, self._secret)
        return machine

    def up(self, machine: Machine, *arguments: str) -> None:
        """Start an agent that joins the mesh through the hub."""
        targets = [] if machine is self.hub else [self.internet.address(self.hub)]
        machine.weavemesh("up", *arguments, *targets)

    def overlay_address(self, machine: Machine) -> str:
        """The address of the machine itself in the mesh."""
        return addresses_of(machine)[0]


def block_udp(router: Machine, *, tcp_only_to: str | None = None) -> None:
    """Make a router drop all forwarded UDP, as a company's firewall does, and TCP except to `tcp_only_to`."""
    tcp = "" if tcp_only_to is None else f"ct state new ip daddr != {tcp_only_to} drop;"
    chain = f"chain forward {{ type filter hook forward priority -10; meta l4proto udp drop; {tcp} }}"
    router.run("nft", "-f", "-", stdin=f"table ip wm_company {{\n{chain}\n}}\n")


def allow_udp(router: Machine) -> None:
    """Undo `block_udp`."""
    router.nft("delete table ip wm_company")


class Company(NatLab):
    """A public hub, a host at home behind a NAT, and a host in an office whose firewall lets only TCP out."""

    def __init__(self, lab, *, is_blocked=True):
        super().__init__(lab)
        self.home = self.equip(self.internet.behind("home", "port-restricted"))
        site = self.internet.site("firewall", "port-restricted")
        self.firewall, self.office = site.router, self.equip(self.internet.host("office", site))
        if is_blocked:
            block_udp(self.firewall)
        self.up(self.hub, "--metrics-addr=127.0.0.1:6782")
        self.up(self.home)
        self.up(self.office)


def transport_of(machine, other):
    """The transport of the path between two machines, "udp" or "tcp". None unless the tunnel is live."""
    (peer,) = [peer for peer in machine.status()["peers"] if peer["nickname"] == other.name]
    return peer["transport"] if peer["tunnel"] == "live" else None


def wait_for_transport(transport, machine, *others):
    for other in others:
        wait_until(
            lambda other=other: transport_of(machine, other) == transport_of(other, machine) == transport,
            what=f"{transport} between {machine.name} and {other.name}",
        )
