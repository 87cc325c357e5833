"""The addresses of a node's cluster, which the mesh file's routes must leave out. This module does no I/O."""

from contextlib import suppress
from functools import cached_property
from ipaddress import ip_address, ip_network
from typing import Final, Self

import msgspec
from msgspec import Struct

from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.mesh.directory.nodes import NodeTable

STORED_AS: Final = "cluster"
"""The addresses are stored with the guard's copies of the routes, for a restart without the API server."""
LEFT_OUT_MAX: Final = 128
"""Maximum number of a cluster's addresses that one route leaves out. Each adds firewall rules and kernel routes."""


class ClusterAddresses(Struct, frozen=True, dict=True):
    nodes: tuple[str, ...] = ()
    api_servers: tuple[str, ...] = ()
    service_ranges: tuple[str, ...] = ()

    @classmethod
    def decode(cls, content: bytes) -> Self:
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(content, type=cls)
        return cls()

    def updated(self, table: NodeTable) -> Self:
        """Return the addresses in `table`, and the former ones of each kind that the API server has not listed."""
        nodes = tuple(sorted({address for node in (table.nodes or {}).values() for address in node.addresses}))
        return type(self)(
            nodes or self.nodes, table.api_servers or self.api_servers, table.service_ranges or self.service_ranges
        )

    @cached_property
    def roles(self) -> dict[IPAddress, str]:
        nodes = dict.fromkeys(map(ip_address, self.nodes), "a node of this cluster")
        return nodes | dict.fromkeys(map(ip_address, self.api_servers), "the API server")

    def services_in(self, network: IPNetwork) -> tuple[IPNetwork, ...]:
        """Return the Service ranges that overlap `network`."""
        return tuple(services for services in map(ip_network, self.service_ranges) if overlap(services, network))
