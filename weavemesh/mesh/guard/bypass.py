"""Describes the host's own traffic that stays outside the tunnel, although its other end is protected. No I/O.

An address in the mesh's range or in a routed network can also belong to a machine outside, such as the host's router or
an operator's ssh client. Routing rules lead the packets between that machine and the host's own addresses past the
mesh's routes. The rules must be broad, because they know no connections, and because the reverse path filter applies
them to ARP too. So the guard's table narrows them:

- `from_mesh` tags the connections that reach the host's own addresses from the mesh. Their replies belong in the mesh.
- `steering` marks the packets that a rule may have caught but that `bypass` does not accept. The mark skips the rules.
- The guard's own chain lets pass what `bypass` accepts. A forwarded packet never gets there.
"""

from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Rule
from weavemesh.mesh.guard.exits import Exits, exception_rules

CHAIN: Final = "bypass"

_CLIENT_TIMEOUT_S: Final = 5 * 24 * 3600
"""Time for which the host can resume a connection whose client is silent."""
_ICMP_ERRORS: Final = (3, 11)
"""Destination unreachable, which includes a smaller MTU, and time exceeded."""
_FROM_MESH: Final = nft.ct_mark(claims.FROM_MESH_MARK.mask, claims.FROM_MESH_MARK.mask)
_TAG_FROM_MESH: Final = nft.set_ct_mark(claims.FROM_MESH_MARK.mask, claims.FROM_MESH_MARK.mask)


class Server(Struct, frozen=True):
    """Something at an address in the mesh's range that this host's own sockets reach outside the tunnel."""

    address: str
    """An address, or a network if the server's address is not known."""
    protocol: Literal["tcp", "udp"] | None = None
    """None stands for all protocols."""
    port: int = 0
    source_port: int = 0
    """The host's own port, or 0 for any."""

    def to_server(self) -> Rule:
        return nft.daddr(ip_network(self.address)), *self._ports("th dport", "th sport")

    def from_server(self) -> Rule:
        return nft.saddr(ip_network(self.address)), *self._ports("th sport", "th dport")

    def _ports(self, far: nft.Field, near: nft.Field) -> Iterator[nft.Part]:
        if self.protocol is not None:
            yield nft.l4proto(self.protocol)
            yield nft.match(far, self.port)
        if self.source_port:
            yield nft.match(near, self.source_port)


class Bypass(Struct, frozen=True, kw_only=True):
    """The traffic of the host's own sockets that stays outside the tunnel."""

    addresses: tuple[str, ...] = ()
    """The host's addresses outside the mesh. Only packets from and to these qualify."""
    servers: tuple[Server, ...] = ()
    ssh_ports: tuple[int, ...] = ()
    """The TCP ports that answer all clients outside. Anyone may forge a mesh address here, which ssh does not trust."""
    client_networks: tuple[str, ...] = ()
    """The networks whose machines may connect to all TCP ports."""
    local_networks: tuple[str, ...] = ()
    """The parts of those to which the host has or had a route of its own. Replies must not take another route.

    The guard's exceptions cannot stand in for this list, because they are not updated together with `addresses`.
    """
    links: dict[str, tuple[str, ...]] = {}
    """The routed networks in which the host has addresses, each with the interfaces of those addresses.

    A reply within such a network that leaves through another interface has fallen back to the default route.
    """
    exits: Exits | None = None
    """How the host reaches the servers. At boot, this stands in for `addresses`. None allows any exit."""

    def addresses_in(self, networks: Collection[IPNetwork]) -> list[IPAddress]:
        """Return the host's addresses outside the mesh that lie in one of `networks`."""
        return [own for own in map(ip_address, self.addresses) if any(own in network for network in networks)]

    def sets(self) -> Iterator[nft.Map]:
        """Yield the sets of the host's addresses, which a table needs for any of these rules."""
        for version, kind in nft.ADDRESS_TYPES.items():
            addresses = (own for own in map(ip_address, self.addresses) if own.version == version)
            yield nft.set_of(f"own{version}", kind, addresses)

    def arriving(self) -> Iterator[Rule]:
        """Yield a match for each kind of packet that may arrive from outside at the host's addresses."""
        for kind in _ICMP_ERRORS:
            yield (nft.match("icmp type", kind),)
        for port in self.ssh_ports:
            yield (nft.match("tcp dport", port),)
        for network in map(ip_network, self.client_networks):
            yield nft.saddr(network), nft.l4proto("tcp")
        for server in self.servers:
            yield server.from_server()

    def chains(
        self, *, ranges: Collection[IPNetwork], local: Collection[IPNetwork], mesh_interfaces: Collection[str]
    ) -> Iterator[Chain]:
        """Yield the chains that the module's docstring describes. `local` has the local parts of routed networks."""
        yield Chain(CHAIN, tuple(self._accepted()))
        yield Chain("steer", ((nft.jump(CHAIN),), (nft.set_mark(claims.MESH_MARK.mask, claims.MESH_MARK.mask),)))
        yield nft.base_chain(claims.STEERING, self._steering(ranges, local))
        if self._answers:
            yield nft.base_chain(claims.FROM_MESH, self._from_mesh(ranges, mesh_interfaces))
            yield Chain("tag", tuple((to_own(version), _TAG_FROM_MESH) for version in nft.ADDRESS_TYPES))

    def at_boot(self, *, served: Collection[IPNetwork], known_source: nft.Part) -> Iterator[Rule]:
        """Yield the rules that replace the chains until an agent runs. The host may have other addresses by then.

        Members reach the host's own addresses in `served`. The verdict `known_source` checks the source address.
        """
        is_reply = nft.NOT_FORWARDED, nft.TCP_FLAGS_ACK
        for version in nft.ADDRESS_TYPES:
            # After a flush, the routing rules also lead connections of the mesh here, so ACK alone proves nothing.
            yield *is_reply, nft.oifname_and_in(nft.DADDR[version], f"arrivals{version}"), nft.ACCEPT
            elsewhere = [nft.no(nft.saddr(network)) for network in served if network.version == version]
            for port in self.ssh_ports:
                from_ssh = *is_reply, nft.match("tcp sport", port)
                # Only ssh may answer through another interface, because that can also mean that a route was lost.
                yield *from_ssh, nft.is_in(nft.DADDR[version], f"clients{version}"), nft.ACCEPT
                # The client of an ssh session that is older than this table may be waiting in silence.
                yield nft.nfproto(version), *elsewhere, *from_ssh, nft.ACCEPT
        for server in self.servers:
            match = nft.NOT_FORWARDED, *server.to_server()
            yield from exception_rules(
                match, network=ip_network(server.address), exits=self.exits, verdict=known_source
            )

    @property
    def _answers(self) -> bool:
        return bool(self.ssh_ports or self.client_networks)

    def _accepted(self) -> Iterator[Rule]:
        yield nft.no(nft.NOT_FORWARDED), nft.RETURN
        for version in nft.ADDRESS_TYPES:
            yield nft.no(from_own(version)), nft.RETURN
        if self._answers:
            yield _FROM_MESH, nft.RETURN
        # Conntrack may have picked up a session in reverse, if it is older than our tables.
        for port in self.ssh_ports:
            yield nft.match("tcp sport", port), nft.TCP_FLAGS_ACK, nft.ACCEPT
        for network in map(ip_network, self.local_networks):
            yield nft.daddr(network), nft.RETURN
        for prefix, interfaces in self.links.items():
            network = ip_network(prefix)
            elsewhere = (nft.no(nft.oifname(name)) for name in interfaces)
            yield nft.saddr(network), nft.daddr(network), *elsewhere, nft.RETURN
        for network in map(ip_network, self.client_networks):
            yield nft.daddr(network), nft.l4proto("tcp"), nft.CT_DIRECTION_REPLY, nft.ACCEPT
        # An ICMP error could quote a packet from the mesh.
        for kind in _ICMP_ERRORS:
            yield nft.match("icmp type", kind), nft.RETURN
        for server in self.servers:
            yield *server.to_server(), nft.ACCEPT

    def _steering(self, ranges: Collection[IPNetwork], local: Collection[IPNetwork]) -> Iterator[Rule]:
        steer = nft.goto("steer")
        for network in local:
            yield nft.daddr(network), nft.ACCEPT
        for network in (*ranges, *map(ip_network, self.client_networks)):
            yield nft.daddr(network), from_own(network.version), steer

    def _from_mesh(self, ranges: Collection[IPNetwork], mesh_interfaces: Collection[str]) -> Iterator[Rule]:
        for name in mesh_interfaces:
            yield nft.iifname(name), nft.goto("tag")
        for network in ranges:
            yield nft.saddr(network), _FROM_MESH, nft.no(nft.iifname("lo")), nft.DROP


def clients_chain(
    *, protected: Collection[IPNetwork], local: Collection[IPNetwork], mesh_interfaces: Collection[str]
) -> Chain:
    """Return the chain that notes for `Bypass.at_boot` which protected addresses are TCP clients outside the mesh."""
    rules: list[Rule] = [(nft.iifname(name), nft.ACCEPT) for name in ("lo", *mesh_interfaces)]
    # The host opens connections of its own to the local parts, so only a SYN from there shows a client.
    rules += ((nft.saddr(network), nft.TCP_FLAGS_ACK, nft.ACCEPT) for network in local)
    for network in protected:
        version, source = network.version, nft.SADDR[network.version]
        notes = nft.note(source, f"clients{version}"), nft.note_iifname_and(source, f"arrivals{version}")
        rules.append((nft.saddr(network), nft.l4proto("tcp"), *notes))
    return nft.base_chain(claims.BOOT_CLIENTS, rules)


def client_sets() -> Iterator[nft.Map]:
    """Yield the sets that `clients_chain` fills: the clients, and the clients with the interfaces of their packets."""
    for version, kind in nft.ADDRESS_TYPES.items():
        yield nft.Map(f"clients{version}", (kind,), None, timeout_s=_CLIENT_TIMEOUT_S)
        yield nft.Map(f"arrivals{version}", (nft.IFNAME, kind), None, timeout_s=_CLIENT_TIMEOUT_S)


def from_own(version: int) -> nft.Part:
    """Match packets from the host's addresses outside the mesh."""
    return nft.is_in(nft.SADDR[version], f"own{version}")


def to_own(version: int) -> nft.Part:
    """Match packets to the host's addresses outside the mesh."""
    return nft.is_in(nft.DADDR[version], f"own{version}")
