"""Identifies the conntrack entries that belong to this host's pods, including connections over their engine's bridges.

If policies protect the host itself, the connections that they govern count too.

Docker forwards a published port with NAT, or with its userland proxy: for clients on the host or on the container's own
bridge, and for IPv6 clients of an IPv4 bridge. A proxied connection has two entries. The first names the client but
ends at the host, and the second names the container but begins at the host. So the first is made to look like NAT, and
the second is left out.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from ipaddress import ip_address
from math import inf
from typing import Final

from msgspec.structs import replace

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.ip_packet import PROTOCOLS
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.host import GLOBAL_SCOPE
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.mesh.directory.model import Entry, PublishedPort
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy import agent_traffic
from weavemesh.policy.model import PortRange

_AGENT_PORTS: Final = frozenset(
    (ports.protocol, port)
    for rule in agent_traffic.RULES
    for ports in rule.ports or ()
    if isinstance(ports, PortRange)
    for port in range(ports.first, ports.last + 1)
)


class OwnPods:
    """A snapshot of the addresses and published ports of this host's pods, which any thread may read."""

    def __init__(
        self,
        directory: Directory,
        *,
        in_mesh: Callable[[IPAddress], IPAddress],
        mesh: Sequence[IPNetwork],
        is_protected: bool = False,
    ) -> None:
        pods = directory.pods().values()
        self._mesh, self._is_protected = mesh, is_protected
        self._addresses = frozenset(address.packed for pod in pods for address in directory.addresses(pod))
        self._bridged = {address.packed: (in_mesh(address).packed, pod) for address, pod in directory.bridged().items()}
        self._published: dict[int, list[tuple[PublishedPort, Entry]]] = {}
        """The published ports and their containers, by the host's port."""
        for pod in pods:
            forwarded = pod.description.published if pod.description and pod.description.engine_forwards_ports else ()
            for published in forwarded:
                for offset in range(published.count):
                    self._published.setdefault(published.host_port + offset, []).append((published, pod))

    def has(self, connection: Connection) -> bool:
        """Return whether a pod on this host opened or accepted the connection."""
        if self._is_from_proxy(connection):
            return False
        translated = self.in_mesh(connection)
        is_translated = translated.server != connection.server
        is_of_pod = is_translated or translated.client in self._addresses or translated.server in self._addresses
        return is_of_pod or self._is_to_protected_host(connection)

    def is_protected_host(self, address: bytes) -> bool:
        """Return whether policies protect this host, and it has this address."""
        return self._is_protected and address in self._host_addresses

    def _is_to_protected_host(self, connection: Connection) -> bool:
        if not self.is_protected_host(connection.server) or connection.client in self._host_addresses:
            return False
        client = ip_address(connection.client)
        is_of_agent = (PROTOCOLS.get(connection.protocol), connection.port) in _AGENT_PORTS
        return not is_of_agent and any(client in network for network in self._mesh)

    def in_mesh(self, connection: Connection) -> Connection:
        """Return the connection with the mesh addresses of its client and server, if they are on a bridge.

        They replace a bridge address or a published port. The original destination (`target`) is unchanged.
        """
        if not self._bridged:
            return connection
        client = self._translated(connection.client, connection)
        for published, pod in self._published.get(connection.port, ()):
            if _began_after_join(connection, pod) and self._is_to_proxy(connection, published):
                port = published.port + connection.port - published.host_port
                return replace(connection, client=client, server=pod.address.packed, port=port)
        return replace(connection, client=client, server=self._translated(connection.server, connection))

    def _translated(self, address: bytes, connection: Connection) -> bytes:
        if address not in self._bridged:
            return address
        mesh_address, pod = self._bridged[address]
        return mesh_address if _began_after_join(connection, pod) else address

    def _is_to_proxy(self, connection: Connection, published: PublishedPort) -> bool:
        if connection.is_diverted or PROTOCOLS.get(connection.protocol) != published.protocol:
            return False
        server = ip_address(connection.server)
        if published.host_address != ("0.0.0.0" if server.version == 4 else "::"):
            return published.host_address == str(server)
        is_mesh_dns = connection.port == DNS_PORT and any(server in network for network in self._mesh)
        return not is_mesh_dns and (server.is_loopback or server.packed in self._host_addresses)

    def _is_from_proxy(self, connection: Connection) -> bool:
        if connection.server not in self._bridged or connection.is_diverted:
            return False
        _, pod = self._bridged[connection.server]
        is_published = any(
            other.protocol == PROTOCOLS.get(connection.protocol) and 0 <= connection.port - other.port < other.count
            for other in (pod.description.published if pod.description else ())
        )
        return is_published and connection.client in self._host_addresses

    @cached_property
    def _host_addresses(self) -> frozenset[bytes]:
        """The host's addresses, except the link-local ones, at one of which the mesh's DNS server listens."""
        with RouteSocket() as netlink:
            entries = netlink.addresses(wanted=lambda raw: raw.scope == GLOBAL_SCOPE)
        return frozenset(entry.address.ip.packed for entry in entries if not entry.address.is_link_local)


def _began_after_join(connection: Connection, pod: Entry) -> bool:
    """Return False if the connection belongs to an earlier container that had the bridge address or the port."""
    return pod.description is not None and (connection.started_at or inf) >= pod.description.joined_at
