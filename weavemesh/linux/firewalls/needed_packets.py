"""The packets that other programs' filters must accept, and the rules of nftables that accept them. Pure."""

import socket
from collections.abc import Iterator
from ipaddress import IPv4Address, ip_address
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.types import IPNetwork
from weavemesh.linux.firewalls.iptables import ALL_NODES, DNS_SERVER, MULTICAST_PORT, MULTICAST_SOURCE_PORTS
from weavemesh.linux.firewalls.nft_verdict import Packet
from weavemesh.linux.interface_names import HOST_PREFIX

_POD: Final = f"{HOST_PREFIX}0123456789"
_CLIENT_PORT: Final = 49999
_OUTSIDE: Final = {4: ip_address("203.0.113.1"), 6: ip_address("2001:db8::1")}

_GATEWAY_IPV6: Final = ip_address("fe80::1")
_QUERIES: Final = {4: ("ip", socket.IPPROTO_IGMP, 0x11), 6: ("ip6", socket.IPPROTO_ICMPV6, 130)}
"""The family in a rule, the protocol, and the type of the message."""


class Need(Struct, frozen=True):
    """Packets that a chain must accept for one purpose."""

    loss: str
    """For people: what the chain does if it drops them."""
    packets: tuple[Packet, ...]
    matches: tuple[str, ...]
    """For each rule that accepts them."""


class Traffic(Struct, frozen=True, kw_only=True):
    """What the packets depend on."""

    interface: str
    """The tunnel device."""
    mesh: tuple[IPNetwork, ...] = ()
    """IPv4 first."""
    host: IPv4Address | None = None
    """This host's address in the mesh."""
    has_dns: bool = False
    """Whether pods look up names at this host."""
    has_members: bool = False
    """Whether pods of this host have joined multicast groups."""
    sends_to_groups: bool = False
    """Whether this host has pods, and other hosts have members."""

    def needs(self, hook: str) -> tuple[Need, ...]:
        """What the chains at this hook must accept."""
        if hook == "forward":
            matches = tuple(
                f'{end} "{prefix}*"' for prefix in prefixes(self.interface) for end in ("iifname", "oifname")
            )
            return (Need("packets of pods", tuple(self._forwarded()), matches),)
        return (*([self._names(hook)] if self.has_dns else []), self._probes(hook), *self._groups(hook))

    def _forwarded(self) -> Iterator[Packet]:
        for network in self.mesh:
            pod, remote_pod = network[self._pod_number()], network[-2]
            for destination, interface in (
                (remote_pod, _POD),
                (remote_pod, self.interface),
                (_OUTSIDE[network.version], None),
            ):
                ports = (_CLIENT_PORT, PROBE_PORT)
                yield Packet(source=pod, destination=destination, ports=ports, interfaces=(_POD, interface))
                yield Packet(
                    source=destination,
                    destination=pod,
                    ports=ports,
                    interfaces=(interface, _POD),
                    is_answer=interface is None,
                )

    def _names(self, hook: str) -> Need:
        network, server = self.mesh[0], ip_address(DNS_SERVER)
        pod, is_answer = network[self._pod_number()], hook == "output"
        packets = tuple(
            Packet(
                source=server if is_answer else pod,
                destination=pod if is_answer else server,
                protocol=protocol,
                ports=(53, _CLIENT_PORT) if is_answer else (_CLIENT_PORT, 53),
                interfaces=("", _POD) if is_answer else (_POD, ""),
                is_answer=is_answer,
            )
            for protocol in (socket.IPPROTO_UDP, socket.IPPROTO_TCP)
        )
        ends = f"ip saddr {server} ip daddr {network}" if is_answer else f"ip saddr {network} ip daddr {server}"
        return Need(
            f"DNS {'answers to' if is_answer else 'questions of'} containers (UDP or TCP)",
            packets,
            tuple(f"{ends} {protocol} {'sport' if is_answer else 'dport'} 53" for protocol in ("udp", "tcp")),
        )

    def _probes(self, hook: str) -> Need:
        """Both ends send probes between the same ports, so those of a peer count as answers."""
        network = self.mesh[0]
        own, peer, is_answer = self.host or network[1], network[-2], hook == "input"
        packet = Packet(
            source=peer if is_answer else own,
            destination=own if is_answer else peer,
            ports=(PROBE_PORT, PROBE_PORT),
            interfaces=(self.interface, "") if is_answer else ("", self.interface),
            is_answer=is_answer,
        )
        match = f"ip saddr {network} ip daddr {network} udp dport {PROBE_PORT}"
        return Need("the probes that test the tunnels", (packet,), (match,))

    def _groups(self, hook: str) -> Iterator[Need]:
        """Packets to groups are never answered."""
        network, is_input = self.mesh[0], hook == "input"
        own, peer = self.host or network[1], network[-2]
        if self.has_members if is_input else self.sends_to_groups:
            packet = Packet(
                source=peer if is_input else own,
                destination=own if is_input else peer,
                ports=(MULTICAST_SOURCE_PORTS[0], MULTICAST_PORT),
                interfaces=(self.interface, "") if is_input else ("", self.interface),
            )
            match = f'{"iifname" if is_input else "oifname"} "{self.interface}" udp dport {MULTICAST_PORT}'
            yield Need("packets to multicast groups", (packet,), (match,))
        for version in (network.version for network in self.mesh if self.has_members and not is_input):
            (family, protocol, kind), everyone = _QUERIES[version], ALL_NODES[version][0]
            query = Packet(
                source=own if version == 4 else _GATEWAY_IPV6,
                destination=everyone,
                protocol=protocol,
                ports=(kind << 8, 0),
                interfaces=("", _POD),
            )
            match = f'oifname "{HOST_PREFIX}*" {family} daddr {everyone}'
            yield Need(f"the queries for the IPv{version} groups of pods", (query,), (match,))

    def _pod_number(self) -> int:
        """The place in the range of an address that a pod of this host may have."""
        network = self.mesh[0]
        return (int(self.host or network[1]) - int(network[0]) + 1) % network.num_addresses


def prefixes(interface: str) -> tuple[str, ...]:
    """The prefixes that the names of our interfaces have. `interface` is the tunnel device."""
    short = HOST_PREFIX[:2]
    return (short,) if interface.startswith(short) else (HOST_PREFIX, interface)
