"""Finds what blocks a connection on this host, other than network policies and tunnels, for `weavemesh why`."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.ip_packet import PROTOCOLS
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import claims
from weavemesh.linux.firewalls import checks, firewalld
from weavemesh.linux.firewalls.needed_packets import CLIENT_PORT, Packet
from weavemesh.linux.firewalls.other_firewalls import OtherFilters
from weavemesh.linux.firewalls.transit import TransitFilter, remedy
from weavemesh.linux.netlink.rtnetlink import LOOPBACK_INDEX, RouteSocket
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.routes import WORKING_ROUTES
from weavemesh.operations.status.requests import OBSTACLES, STATED, TRANSIT, HostQuery, ObstacleQuery

ATTACHMENT: Final = "firewall"
"""Name of the document attachment in which a host announces that its firewalls drop mesh traffic. The value says which
traffic is affected: that of `pods`, `devices` or `probes`. After `checked` follow the kinds of `Traffic.samples` that
the firewalls may drop in part.
"""
_PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP, "sctp": socket.IPPROTO_SCTP}


class ObstacleService(Service):
    """Determines the interfaces that a connection uses, and evaluates third-party firewall rules for its packets."""

    def __init__(self, host: Host, *, firewalls: OtherFilters, transit: TransitFilter) -> None:
        self._transit_filter = transit
        self._host, self._directory, self._firewalls = host, host.directory, firewalls
        firewalls.checked.watch(self._publish)

    def _publish(self) -> None:
        dropped = {b"pods": self._firewalls.drops_pods, b"devices": self._firewalls.drops_devices}
        dropped[b"probes"] = self._firewalls.drops_probes
        if self._firewalls.filtered is not None and not self._directory.is_node:
            dropped |= {word.encode(): True for word in ("checked", *sorted(self._firewalls.filtered))}
        self._directory.attach(ATTACHMENT, b" ".join(word for word, is_dropped in dropped.items() if is_dropped))

    def answers(self) -> Answers:
        return {OBSTACLES: self._obstacles, STATED: self._stated, TRANSIT: self._transit}

    def status_lines(self) -> list[tuple[str, str]]:
        is_open = self._firewalls.is_trusted and self._directory.is_node
        return [("Note", firewalld.TRUSTED_EFFECT)] if is_open else []

    async def _stated(self, request: HostQuery) -> list[str]:
        peer = PeerName(request.peer)
        names = (
            (ATTACHMENT, WORKING_ROUTES)
            if peer in (self._directory.own_name, *self._host.mesh.core.reachable())
            else ()
        )
        return b" ".join(self._directory.attachment(peer, name) for name in names).decode(errors="replace").split()

    async def _transit(self, request: ObstacleQuery) -> list[str]:
        client, server = _ends(request)
        names = await asyncio.to_thread(_interfaces_towards, client, server)
        # Two addresses behind one interface, such as that of the default route, rarely use this host as their router.
        if names is None or not all(names) or names[0] == names[1]:
            return []
        rules, kind = self._transit_filter.rules, await asyncio.to_thread(_kind_of, names[0])
        if not rules.drops(client.version, names[0], names[1], in_kind=kind):
            return []
        may_pass = rules.spares_masqueraded(client.version, names[0], in_kind=kind)
        unless = ", unless a rule masquerades them" if may_pass else ""
        name = self._directory.display_name(self._host.identity.name)
        sentence = (
            f"{name} is not a router, so the nftables table {claims.TRANSIT.name} drops the connections from "
            f"{names[0]} to {names[1]}{unless}; {remedy(client.version)}"
        )
        return [sentence]

    async def _obstacles(self, request: ObstacleQuery) -> list[str]:
        client, server = _ends(request)
        sentences = [sentence for end in dict.fromkeys((client, server)) for sentence in self._published_obstacles(end)]
        if client.version == server.version:
            source, server, notes = self._as_seen_by_firewalls(client, server, request.port)
            ports = (CLIENT_PORT, request.port) if 0 < request.port < 2**16 else None
            packet = Packet(source, server, ports, _PROTOCOLS.get(request.protocol))
            # Errors are ignored, because the status already reports firewalls that cannot be read.
            with suppress(OSError, UserError):
                notes += await asyncio.to_thread(lambda: list(self._local_obstacles(packet)))
            sentences += notes
        return sentences

    def _published_obstacles(self, address: IPAddress) -> Iterator[str]:
        if (user := self._directory.user(address)) is None or user[1].kind == "host":
            return
        peer, entry = user
        name = self._directory.display_name(peer)
        dropped = self._directory.attachment(peer, ATTACHMENT).split()
        if b"devices" in dropped and DEVICE_LABEL in entry.labels:
            yield (
                f"a firewall on {name} closes the port for devices, "
                f"so the packets of {entry.display_name} do not arrive"
            )
        elif b"pods" in dropped and peer != self._host.identity.name:
            yield f"a firewall on {name} may drop the packets of {entry.display_name}; see `weavemesh status` there"

    def _as_seen_by_firewalls(
        self, client: IPAddress, server: IPAddress, port: int
    ) -> tuple[IPAddress, IPAddress, list[str]]:
        """Return the source and destination that the host's firewalls see, and notes on misrouted packets."""
        user = self._directory.user(client)
        if user is None or user[0] != self._host.identity.name:
            return client, server, []
        entry = user[1]
        if DEVICE_LABEL in entry.labels and (server, port) == (self._host.peers.own_address, DNS_PORT):
            return client, GATEWAY_IPV4, []
        bridged = [interface for interface in entry.bridged if interface.version == server.version]
        if not bridged or server == GATEWAY_IPV4 or any(server in network for network in self._host.pool.networks()):
            return client, server, []
        notes = [
            f"{entry.display_name} is on the bridge network {interface.network}, so packets to {server} do not arrive "
            "through the route"
            for interface in bridged
            if server in interface.network and self._host.peers.routes.tunnelled(server)
        ]
        return bridged[0].ip, server, notes

    def _local_obstacles(self, packet: Packet) -> Iterator[str]:
        names = _interfaces_towards(packet.source, packet.destination)
        if names is None:
            return
        # The routes to other clouds' nodes are not in the main table.
        if packet.destination in self._host.peers.routes.nodes:
            names[1] = self._host.config.interface
        if set(names) in ({""}, {self._host.config.interface}):
            return
        name = self._directory.display_name(self._host.identity.name)
        packet = replace(packet, in_interface=names[0], out_interface=names[1])
        if packet.ports and (host_ports := self._firewalls.host_ports) and host_ports.rejects(packet):
            port = f"{packet.ports[1]}/{PROTOCOLS[packet.protocol or 0]}"
            yield (
                f"firewalld's default zone on {name} closes port {port}, so the packets do not arrive; "
                f"to open it to the mesh, run `{firewalld.opening(port, self._range_of(packet.destination))}` there"
            )
        for chain, is_certain in checks.dropping(packet):
            if is_certain:
                yield f"the nftables chain {chain} on {name} drops the packets, so they do not arrive"
            elif packet.ports:
                yield f"the nftables chain {chain} on {name} may drop the packets; it has rules with other conditions"

    def _range_of(self, address: IPAddress) -> IPNetwork:
        """Return the mesh's range in the family of `address`, or its IPv4 range if it has no other yet."""
        networks = self._host.pool.networks()
        return next((network for network in networks if network.version == address.version), networks[0])


def _ends(request: ObstacleQuery) -> tuple[IPAddress, IPAddress]:
    try:
        return ip_address(request.client), ip_address(request.server)
    except ValueError as error:
        raise UserError(str(error), remedy="send the addresses of both ends", exit_status=2) from error


def _kind_of(interface: str) -> str:
    with RouteSocket() as netlink:
        link = netlink.link(interface)
    return (link.kind or "") if link else ""


def _interfaces_towards(*ends: IPAddress) -> list[str] | None:
    """Return the interface that leads to each address, or None if one has no route. The host itself has no name."""
    with RouteSocket() as netlink:
        indexes = [LOOPBACK_INDEX if end == GATEWAY_IPV4 else netlink.index_towards(end) for end in ends]
    if None in indexes:
        return None
    return ["" if index == LOOPBACK_INDEX else socket.if_indextoname(index or 0) for index in indexes]
