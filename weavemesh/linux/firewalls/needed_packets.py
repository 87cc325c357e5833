"""Describes the traffic that third-party firewalls must accept, and the rules that would accept it.

This module does no I/O.
"""

import socket
from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.host_port import DNS_PORT, PROBE_PORT
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.firewalls.iptables import ALL_NODES, DNS_SERVER, MULTICAST_PORT, MULTICAST_SOURCE_PORTS
from weavemesh.linux.interface_names import HOST_PREFIX

_POD_INTERFACE: Final = f"{HOST_PREFIX}0123456789"
CLIENT_PORT: Final = 49999
_GROUP_QUERIES: Final = {4: ("ip", socket.IPPROTO_IGMP, 0x11), 6: ("ip6", socket.IPPROTO_ICMPV6, 130)}
"""Parameters of IGMP and MLD queries by IP version: nft family keyword, IP protocol and message type."""


class Packet(Struct, frozen=True):
    """A sample packet for evaluating firewall rules. An empty interface name stands for the local host."""

    source: IPAddress
    destination: IPAddress
    ports: tuple[int, int] | None
    """Source and destination port, or None for any. For IGMP and ICMP, the high byte of the source port holds the
    message type, which has the same position in the header.
    """
    protocol: int | None = socket.IPPROTO_UDP
    in_interface: str = ""
    out_interface: str = ""
    is_reply: bool = False
    has_any_address: bool = False
    """True if the addresses are placeholders that only indicate the address family."""

    @property
    def hook(self) -> str:
        """The netfilter hook at which the packet is filtered: `input`, `forward` or `output`."""
        return "forward" if self.in_interface and self.out_interface else "input" if self.in_interface else "output"

    def reply(self) -> "Packet":
        """Return the reply to this packet, with addresses, ports and interfaces swapped."""
        return replace(
            self,
            source=self.destination,
            destination=self.source,
            ports=self.ports and (self.ports[1], self.ports[0]),
            in_interface=self.out_interface,
            out_interface=self.in_interface,
            is_reply=True,
        )


class Need(Struct, frozen=True):
    """One kind of traffic that a firewall chain must accept, such as the pods' DNS queries."""

    description: str
    packets: tuple[Packet, ...]
    matches: tuple[str, ...]
    """The nft match expressions of the rules that would accept this traffic."""


class Traffic(Struct, frozen=True, kw_only=True):
    """The host configuration that determines which packets third-party firewalls must accept."""

    interface: str
    """Name of the tunnel device."""
    mesh: tuple[IPNetwork, ...] = ()
    """The mesh's address ranges, with IPv4 first."""
    host: IPv4Address | None = None
    """This host's address in the mesh."""
    has_dns: bool = False
    """True if pods send DNS queries to this host."""
    has_members: bool = False
    """True if pods on this host have joined multicast groups."""
    sends_to_groups: bool = False
    """True if this host has pods, and pods on other hosts have joined multicast groups."""
    routes: Mapping[IPNetwork, tuple[str, ...]] = {}
    """The networks for which this host is a gateway, each with the interfaces that lead to it."""
    devices_port: int | None = None
    """The UDP port to which laptops and phones connect, or None if this host serves none."""
    host_ports: tuple[int, ...] | None = None
    """The TCP ports of this host that the mesh may reach even if firewalld closes them. None stands for all ports."""
    may_trust: bool = True
    """False while firewalld's zone `trusted` would open more than `host_ports` and the default zone do."""

    def to_network(self, network: IPNetwork) -> list[Packet]:
        """Return made-up packets for testing whether a firewall lets this gateway forward to a routed network."""
        anything = Packet(network[0], network[0], None, None, in_interface=self.interface, has_any_address=True)
        return [replace(anything, out_interface=name) for name in self.routes[network]]

    def samples(self) -> Iterator[tuple[str, Packet]]:
        """Yield packets of any protocol and port, each with its kind: `input`, `output`, `forward` or `gateway`."""
        for packet in self._pods().packets:
            anything = replace(packet, ports=None, protocol=None)
            yield "forward", anything
            yield "input", replace(anything, out_interface="", has_any_address=True)
            yield "output", replace(anything, in_interface="", has_any_address=True)
        yield from (("gateway", packet) for network in self.routes for packet in self.to_network(network))

    def needs(self, hook: str) -> Iterator[Need]:
        """Yield the kinds of traffic that the chains on a netfilter hook must accept."""
        if hook == "forward":
            yield self._pods()
            return
        is_input = hook == "input"
        if self.has_dns:
            yield self._dns(is_input=is_input)
        yield self.probes(is_input=is_input)
        if self.has_members if is_input else self.sends_to_groups:
            yield self._multicast(is_input=is_input)
        if self.has_members and not is_input:
            yield from map(self._group_queries, self.mesh)

    def _pods(self) -> Need:
        packets = []
        for network in self.mesh:
            local, remote = self._addresses(network)
            ports = CLIENT_PORT, PROBE_PORT
            packets.append(Packet(local, remote, ports, in_interface=_POD_INTERFACE, out_interface=self.interface))
            packets.append(Packet(remote, local, ports, in_interface=self.interface, out_interface=_POD_INTERFACE))
        matches = (f'{end} "{prefix}*"' for prefix in prefixes(self.interface) for end in ("iifname", "oifname"))
        return Need(f"{WORKLOAD} traffic", tuple(packets), tuple(matches))

    def _dns(self, *, is_input: bool) -> Need:
        network, server = self.mesh[0], IPv4Address(DNS_SERVER)
        local, _ = self._addresses(network)
        queries = tuple(
            Packet(local, server, (CLIENT_PORT, DNS_PORT), protocol, in_interface=_POD_INTERFACE)
            for protocol in (socket.IPPROTO_UDP, socket.IPPROTO_TCP)
        )
        if is_input:
            matches = tuple(f"ip saddr {network} ip daddr {server} {name} dport {DNS_PORT}" for name in ("udp", "tcp"))
            return Need("DNS queries of containers (UDP or TCP)", queries, matches)
        matches = tuple(f"ip saddr {server} ip daddr {network} {name} sport {DNS_PORT}" for name in ("udp", "tcp"))
        return Need("DNS responses to containers (UDP or TCP)", tuple(query.reply() for query in queries), matches)

    def probes(self, *, is_input: bool) -> Need:
        """Describe the probes that a firewall must accept, with a made-up packet to test its rules against.

        Both ends of a tunnel send probes between the same ports, so conntrack classifies a peer's probes as replies.
        """
        network = self.mesh[0]
        probe = Packet(*self._addresses(network), (PROBE_PORT, PROBE_PORT), out_interface=self.interface)
        match = f"ip saddr {network} ip daddr {network} udp dport {PROBE_PORT}"
        return Need("the probes that test the tunnels", (probe.reply() if is_input else probe,), (match,))

    def _multicast(self, *, is_input: bool) -> Need:
        (local, remote), ports = self._addresses(self.mesh[0]), (MULTICAST_SOURCE_PORTS[0], MULTICAST_PORT)
        if is_input:
            end, packet = "iifname", Packet(remote, local, ports, in_interface=self.interface)
        else:
            end, packet = "oifname", Packet(local, remote, ports, out_interface=self.interface)
        return Need("packets to multicast groups", (packet,), (f'{end} "{self.interface}" udp dport {MULTICAST_PORT}',))

    def _group_queries(self, network: IPNetwork) -> Need:
        (family, protocol, kind), all_nodes = _GROUP_QUERIES[network.version], ALL_NODES[network.version][0]
        local, _ = self._addresses(network)
        query = Packet(local, all_nodes, (kind << 8, 0), protocol, out_interface=_POD_INTERFACE)
        match = f'oifname "{HOST_PREFIX}*" {family} daddr {all_nodes}'
        return Need(f"the queries for the IPv{network.version} groups of {WORKLOAD}s", (query,), (match,))

    def _addresses(self, network: IPNetwork) -> tuple[IPAddress, IPAddress]:
        """Return two sample addresses in `network`: one for this host and one for a remote host."""
        return self.host if self.host and self.host in network else network[1], network[-2]


def prefixes(interface: str) -> tuple[str, ...]:
    """Return name prefixes such that each interface of weavemesh starts with one. `interface` is the tunnel device."""
    short = HOST_PREFIX[:2]
    return (short,) if interface.startswith(short) else (HOST_PREFIX, interface)
