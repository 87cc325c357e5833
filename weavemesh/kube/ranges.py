"""Checks the mesh's address ranges against the addresses that the cluster itself uses.

If a range overlapped the addresses of Services or of nodes in another cloud, the mesh's routes would make those
addresses unreachable. Checking the host's routes does not reveal such an overlap, because a node has no specific routes
to those addresses. The overlap must be found early, because the range cannot be changed once the mesh exists.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_network
from itertools import chain
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPNetwork, overlap
from weavemesh.kube.cluster_api import SERVICE_CIDRS, SERVICES, Cluster, Missing, Resource, endpoint_slices
from weavemesh.kube.node import ADDRESS, Node, valid_addresses
from weavemesh.kube.services import SERVICE_NAME, EndpointSlice, Service
from weavemesh.mesh.control.codes import RANGE_OVERLAP

API_SERVER_SLICES: Final = Resource(
    endpoint_slices("default").path, is_optional=True, labels=f"{SERVICE_NAME}=kubernetes"
)
_PRIVATE: Final = (IPv4Network("10.0.0.0/8"), IPv4Network("100.64.0.0/10"))
_SUGGESTED_PREFIX: Final = 12
"""Prefix length of the alternative ranges that are suggested to the user. The default range has the same length.

Clusters without ServiceCIDR objects do not reveal their Service range. However, that range is never larger than a /12,
and it contains the address of the `kubernetes` Service. Any /12 without that address is therefore free of Services.
"""
_SUGGESTED6: Final = IPv6Network("fd00:10:32::/56")


class Used(Struct, frozen=True):
    """A network that the cluster uses, and that the mesh's ranges must not overlap."""

    network: IPNetwork
    display_name: str
    """A human-readable description of the network, worded to follow "overlaps"."""


class ApiServers(Struct, frozen=True):
    """The endpoints of the Service `kubernetes`."""

    addresses: tuple[str, ...] = ()
    port: int = 0


class _ServiceCidrSpec(Struct):
    cidrs: tuple[str, ...] = ()


class _ServiceCidr(Struct):
    spec: _ServiceCidrSpec


def service_ranges(cluster: Cluster) -> Iterator[IPNetwork]:
    """Yield the cluster's Service ranges, which Kubernetes exposes from 1.33 on.

    Raises ClusterError if a request fails.
    """
    with suppress(Missing):
        for content in cluster.list(SERVICE_CIDRS).items:
            for cidr in msgspec.json.decode(content, type=_ServiceCidr).spec.cidrs:
                yield ip_network(cidr, strict=False)


def read_api_servers(content: msgspec.Raw) -> ApiServers | None:
    """Return the endpoints in an EndpointSlice, or None if it is not the one that the API servers maintain."""
    listed = msgspec.json.decode(content, type=EndpointSlice)
    if listed.metadata.name != "kubernetes" or listed.address_type == "FQDN":
        return None
    addresses = tuple(valid_addresses(address for endpoint in listed.endpoints or () for address in endpoint.addresses))
    return ApiServers(
        addresses, next((offered.port or 0 for offered in listed.ports or () if offered.name == "https"), 0)
    )


def used_by_services(cluster: Cluster) -> Iterator[Used]:
    """Yield the Service ranges and the addresses of all Services. Raises ClusterError if a request fails."""
    yield from (Used(network, f"the Service range {network}") for network in service_ranges(cluster))
    with suppress(Missing):
        for content in cluster.list(SERVICES).items:
            service = msgspec.json.decode(content, type=Service)
            for address in service.addresses:
                yield Used(ip_network(address), f"the address {address} of the Service {service.display_name}")


def used_by_nodes(nodes: Iterable[Node], *, api_addresses: Iterable[str]) -> Iterator[Used]:
    """Yield the nodes' addresses, and those at which this node and its pods reach the API server."""
    for address in api_addresses:
        # The API server may be given as a host name instead of an address.
        with suppress(ValueError):
            yield Used(ip_network(address), f"the address {address} of the API server")
    for node in nodes:
        # Skip a node's own mesh addresses. A kubelet can be configured to use one as its node IP, which is not a
        # conflict.
        in_mesh = (node.annotation(ADDRESS) or "").split(",")
        for address in node.ip_addresses():
            if address not in in_mesh:
                yield Used(ip_network(address), f"the address {address} of the node {node.name}")


def refuse_collision(ranges: Iterable[IPNetwork], used: Collection[Used]) -> None:
    """Raise UserError if a range overlaps a network that the cluster uses.

    The error suggests a free range. The choice is deterministic, so that all nodes suggest the same one.
    """
    for network, taken in _collisions(ranges, used):
        option = "ipalloc-range6" if network.version == 6 else "ipalloc-range"
        free = _free_range(network.version, used)
        raise UserError(
            f"the address range {network} overlaps {taken.display_name}",
            remedy="install weavemesh with the installer's pod range, by which kube-proxy recognises pods, or else "
            f"with a free range: `weavemesh manifest --{option} {free}`, or with Helm `--set options.{option}={free}`",
            code=RANGE_OVERLAP,
        )


def collision_problem(ranges: Iterable[IPNetwork], used: Collection[Used]) -> Problem | None:
    """Return a problem if an existing mesh's range overlaps addresses that Kubernetes uses, or else None."""
    for network, taken in _collisions(ranges, used):
        return RANGE_OVERLAP(
            f"the address range {network} overlaps {taken.display_name}, so nodes cannot reach that address",
            remedy="move it out of the range, or uninstall weavemesh and install it with another range",
            subject=str(taken.network),
        )
    return None


def _collisions(ranges: Iterable[IPNetwork], used: Collection[Used]) -> Iterator[tuple[IPNetwork, Used]]:
    return ((network, taken) for network in ranges for taken in used if overlap(network, taken.network))


def _free_range(version: int, used: Collection[Used]) -> str:
    """Suggest a range for the mesh that overlaps none of the `used` networks, searching upward from the default range.

    The two IPv4 /12 networks below the default range are tried last, because cloud providers tend to use them.
    """
    blocks = list(chain.from_iterable(private.subnets(new_prefix=_SUGGESTED_PREFIX) for private in _PRIVATE))
    candidates: Iterable[IPNetwork] = blocks[2:] + blocks[:2] if version == 4 else _SUGGESTED6.subnets(new_prefix=64)
    free = (block for block in candidates if not any(overlap(block, taken.network) for taken in used))
    return str(next(free, "CIDR"))
