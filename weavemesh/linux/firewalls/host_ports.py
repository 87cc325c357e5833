"""Builds the nftables table that keeps the mesh from the ports which firewalld closes. This module does no I/O.

firewalld forwards the pods' packets only from a zone that accepts them, and that zone also accepts what they send to
the host. A zone or a policy that tells the two apart can be added only by a reload, which would discard the runtime
rules of the operator and of other programs. So the agent uses the zone `trusted`, and this table closes the host again.
"""

from collections.abc import Iterator, Mapping
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import DNS_PORT, PROBE_PORT
from weavemesh.base.ip_packet import PROTOCOLS
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import DNS_SERVER, MULTICAST_PORT
from weavemesh.linux.firewalls.needed_packets import Packet, Traffic, prefixes
from weavemesh.linux.nftables import rules as nft

OpenPorts = Mapping[tuple[int, str], tuple[range, ...]]
"""The ports that firewalld would open to the mesh in its default zone, by IP version and name of the protocol."""

_CHAIN: Final = "ports"
_PORTLESS: Final = ("icmp", "icmpv6", "igmp")


class _Opening(Struct, frozen=True):
    protocol: str
    ports: range
    version: int | None = None
    """None stands for both IP versions."""
    destination: str | None = None
    """A network, or None for all addresses of the host."""

    def match(self) -> Iterator[nft.Part]:
        if self.destination is not None:
            yield nft.daddr(ip_network(self.destination))
        elif self.version is not None:
            yield nft.nfproto(self.version)
        yield nft.l4proto(self.protocol)
        yield nft.match("th dport", self.ports[0] if len(self.ports) == 1 else self.ports)

    def admits(self, packet: Packet) -> bool:
        return (
            packet.ports is not None
            and packet.ports[1] in self.ports
            and PROTOCOLS.get(packet.protocol or 0) == self.protocol
            and self.version in (None, packet.destination.version)
            and (self.destination is None or packet.destination in ip_network(self.destination))
        )


class HostPorts(Struct, frozen=True):
    """The inputs from which the table is built."""

    traffic: Traffic
    of_zone: OpenPorts

    def table(self) -> nft.Table:
        """Build the table."""
        ours = ((nft.iifname(f"{prefix}*"), nft.goto(_CHAIN)) for prefix in prefixes(self.traffic.interface))
        rules = (
            (nft.no(nft.CT_STATE_NEW), nft.no(nft.CT_STATE_INVALID_OR_UNTRACKED), nft.ACCEPT),
            (nft.CT_STATUS_DNAT, nft.ACCEPT),
            *((nft.l4proto(name), nft.ACCEPT) for name in _PORTLESS),
            *((*opening.match(), nft.ACCEPT) for opening in self._openings()),
            (nft.REJECT_ADMIN_PROHIBITED,),
        )
        return nft.Table(
            claims.HOST_PORTS.name, (nft.base_chain(claims.FIREWALLD_INPUT, ours), nft.Chain(_CHAIN, rules))
        )

    def rejects(self, packet: Packet) -> bool:
        """Return whether the table rejects a new connection to a port."""
        is_ours = packet.hook == "input" and packet.in_interface.startswith(prefixes(self.traffic.interface))
        has_port = packet.ports is not None and packet.protocol is not None
        return is_ours and has_port and not any(opening.admits(packet) for opening in self._openings())

    def _openings(self) -> Iterator[_Opening]:
        for port in (PROBE_PORT, MULTICAST_PORT):
            yield _Opening("udp", range(port, port + 1))
        for server in (DNS_SERVER, *map(str, self.traffic.mesh)) if self.traffic.has_dns else ():
            yield from (_Opening(name, range(DNS_PORT, DNS_PORT + 1), destination=server) for name in ("udp", "tcp"))
        for port in self.traffic.host_ports or ():
            yield _Opening("tcp", range(port, port + 1))
        for (version, protocol), spans in self.of_zone.items():
            yield from (_Opening(protocol, ports, version) for ports in spans)
