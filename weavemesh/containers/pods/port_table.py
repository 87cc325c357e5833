"""Builds the nftables table that leads published ports of the host to containers. This module does no I/O.

Each address family has one map from the host's address, protocol and port to the container's address and port.

The kernel routes no packet between a loopback address and a veth. `route_localnet` would allow it for IPv4, but would
also open the host's loopback to the container whenever a flush has removed the rule against that. So the table puts the
host's mesh address in the place of `localhost` while the kernel routes a packet of such a connection. Conntrack and the
client's socket see only `localhost`. Without the table, nothing passes.

Only `localhost` and a container that connects to itself get source NAT. That comes after the ingress rules.
"""

import socket
from collections.abc import Iterable, Iterator, Mapping, Set
from functools import cached_property
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPAddress
from weavemesh.containers.pods.model import PROTOCOLS, PodAddress
from weavemesh.linux import claims
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.nftables import messages
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Map, Rule, Table
from weavemesh.mesh.directory.model import PublishedPort

Key = tuple[bytes, int, int]
"""The host's packed address, which is zero for all of them, the protocol, and the host's port."""
Forwarding = tuple[Key, bytes]
"""An element of a map. Its value has the container's address and port."""

_LOCALHOST: Final[Mapping[int, IPAddress]] = {4: ip_address("127.0.0.1"), 6: ip_address("::1")}
_LOOPBACK: Final = ip_network("127.0.0.0/8")
_TRANSLATE: Final = "translate"
_UNMARK: Final = nft.meta_mark(claims.PUBLISHED, claims.RELAYED_MARK.mask), nft.set_mark(0, claims.RELAYED_MARK.mask)
"""Keeps the mark from a later rule that saves the whole mark for routing the replies."""


class Publisher(Struct, frozen=True):
    """A container that has published ports."""

    container_id: str
    address: PodAddress
    ports: tuple[PublishedPort, ...]

    def forwardings(self) -> Iterator[Forwarding]:
        """Yield an element for each port, unless the container lacks its address family."""
        servers = {address.version: address.packed for address in self.address.all()}
        for ports in self.ports:
            host_address, protocol = ip_address(ports.host_address), PROTOCOLS[ports.protocol]
            if server := servers.get(host_address.version):
                packed = host_address.packed
                for offset in range(ports.count):
                    yield (packed, protocol, ports.host_port + offset), _value(server, ports.port + offset)


class Ports(Struct, frozen=True, dict=True):
    """The inputs from which the table is built."""

    host: PodAddress | None = None
    """This host's addresses in the mesh."""
    publishers: tuple[Publisher, ...] = ()
    """The containers, oldest first. If two have the same port, the older one has usually ended, so the newer wins."""
    spared: frozenset[IPAddress] = frozenset()
    """The host's addresses that 0.0.0.0 and :: leave out: those of Services, if kube-proxy runs in IPVS mode."""

    @cached_property
    def forwardings(self) -> Mapping[Key, bytes]:
        """The elements of both maps."""
        return dict(forwarding for publisher in self.publishers for forwarding in publisher.forwardings())

    def table(self) -> Table | None:
        """Build the table. A host that publishes no port has none."""
        if self.host is None or not self.forwardings:
            return None
        hosts = self.host.all()
        # NAT comes before the kernel's check that a packet for a loopback address has not arrived from outside.
        arriving = (nft.daddr(_LOOPBACK), nft.ACCEPT), (nft.FIB_DADDR_TYPE_LOCAL, nft.goto(_TRANSLATE))
        chains = (
            Chain(_TRANSLATE, tuple(rule for host in hosts for rule in _translations(host.version))),
            nft.base_chain(claims.PORTS_ARRIVING, arriving),
            nft.base_chain(claims.PORTS_OUTPUT, _from_host(hosts)),
            *map(_from_localhost, hosts),
            nft.base_chain(claims.PORTS_SNAT, (rule for host in hosts for rule in _source_nat(host))),
            nft.base_chain(claims.LOCALHOST_REQUESTS, (_hide_localhost(host, nft.SADDR) for host in hosts)),
            nft.base_chain(claims.LOCALHOST_REPLIES, (_hide_localhost(host, nft.DADDR) for host in hosts)),
            nft.base_chain(claims.LOCALHOST_INPUT, map(_restore_localhost, hosts)),
            nft.base_chain(claims.PORTS_FORWARD, (_mark_for_firewall(host.version) for host in hosts)),
            nft.base_chain(claims.PORTS_FILTERED, [_UNMARK]),
        )
        return Table(claims.PORTS.name, chains, tuple(part for host in hosts for part in self._maps(host.version)))

    def _maps(self, version: int) -> Iterator[Map]:
        kind = nft.ADDRESS_TYPES[version]
        yield _port_map(self.forwardings.items(), version)
        # nftables cannot compare two fields of a packet, so a set lists each container as both source and destination.
        pairs = ((address, address) for address in _addresses(self.publishers, version))
        yield Map(f"hairpin{version}", (kind, kind), None, dict.fromkeys(pairs))
        yield nft.set_of(f"spared{version}", kind, (address for address in self.spared if address.version == version))
        filtered = (each for each in self.publishers if not all(ports.passes_firewall for ports in each.ports))
        yield nft.set_of(f"filtered{version}", kind, _addresses(filtered, version))

    def removal(self, publisher: Publisher) -> bytes:
        """Return the netlink transaction that takes a container's ports out of the table."""
        own = self.forwardings.items() & publisher.forwardings()
        before, after = (
            Table(claims.PORTS.name, maps=tuple(_port_map(elements, version) for version in nft.ADDRESS_TYPES))
            for elements in (own, ())
        )
        return messages.transaction(messages.additions(before, after), claims.PORTS.family)

    def is_stale(self, connection: Connection, *, ended: Set[Forwarding], own: Set[bytes]) -> bool:
        """Return whether a conntrack entry still follows one of the `ended` elements, or has missed a present one.

        `own` has the host's packed addresses. A TCP client finds a new port by itself, with its next connection.
        """
        target, server = connection.target, _value(connection.server, connection.port)
        keys = [(address, connection.protocol, connection.target_port) for address in (target, bytes(len(target)))]
        if connection.is_diverted and any((key, server) in ended for key in keys):
            return True
        wanted = self.forwardings.get(keys[0]) or self.forwardings.get(keys[1], server)
        return wanted != server and connection.protocol != socket.IPPROTO_TCP and target in own


def _port_map(forwardings: Iterable[Forwarding], version: int) -> Map:
    kind = nft.ADDRESS_TYPES[version]
    elements: dict[tuple[nft.Value, ...], nft.Value] = {
        key: value for key, value in forwardings if len(key[0]) == kind.size
    }
    key_types = kind, nft.INET_PROTO, nft.INET_SERVICE
    return Map(f"ports{version}", key_types, nft.ADDRESS_AND_PORT_TYPES[version], elements)


def _value(address: bytes, port: int) -> bytes:
    return address + (port << 16).to_bytes(4)


def _addresses(publishers: Iterable[Publisher], version: int) -> list[IPAddress]:
    return [address for publisher in publishers for address in publisher.address.all() if address.version == version]


def _translations(version: int) -> Iterator[Rule]:
    yield (nft.dnat_by_port(version, f"ports{version}", any_address=False),)
    is_not_spared = nft.no(nft.is_in(nft.DADDR[version], f"spared{version}"))
    yield is_not_spared, nft.dnat_by_port(version, f"ports{version}", any_address=True)


def _from_host(hosts: Iterable[IPAddress]) -> Iterator[Rule]:
    yield nft.no(nft.FIB_DADDR_TYPE_LOCAL), nft.ACCEPT
    for version in (host.version for host in hosts):
        yield nft.match(nft.SADDR[version], int(_LOCALHOST[version])), nft.goto(f"localhost{version}")
    yield (nft.goto(_TRANSLATE),)


def _from_localhost(host: IPAddress) -> Chain:
    """Build the chain for a first packet. A translation ends it, so the source changes first, and back if none fits."""
    source, localhost = nft.SADDR[host.version], int(_LOCALHOST[host.version])
    attempt = nft.rewrite(source, localhost, int(host)), nft.jump(_TRANSLATE)
    return Chain(f"localhost{host.version}", (attempt, (nft.rewrite(source, int(host), localhost),)))


def _source_nat(host: IPAddress) -> Iterator[Rule]:
    version = host.version
    source = nft.SADDR[version]
    yield nft.match(source, int(host)), nft.ct_saddr("original", ip_network(_LOCALHOST[version])), nft.snat(host)
    yield nft.are_in((source, nft.DADDR[version]), f"hairpin{version}"), nft.snat(host)


def _of_localhost(host: IPAddress) -> Rule:
    """Match the connections from `localhost` that `_source_nat` has translated."""
    return nft.ct_saddr("original", ip_network(_LOCALHOST[host.version])), nft.ct_daddr("reply", ip_network(host))


def _hide_localhost(host: IPAddress, fields: Mapping[int, nft.Field]) -> Rule:
    field, localhost = fields[host.version], int(_LOCALHOST[host.version])
    return nft.match(field, localhost), *_of_localhost(host), nft.set_field(field, int(host))


def _restore_localhost(host: IPAddress) -> Rule:
    field, localhost = nft.DADDR[host.version], int(_LOCALHOST[host.version])
    return nft.match(field, int(host)), *_of_localhost(host), nft.set_field(field, localhost)


def _mark_for_firewall(version: int) -> Rule:
    """Exempt a new connection from our accept rules in iptables (`weavemesh.linux.firewalls.iptables`)."""
    to_container = nft.is_in(nft.DADDR[version], f"filtered{version}")
    return nft.CT_STATE_NEW, nft.CT_STATUS_DNAT, to_container, nft.set_mark(claims.PUBLISHED, claims.RELAYED_MARK.mask)
