"""Encodes the guard as finished netlink messages, which `loader.c` sends without Python. This module does no I/O.

The content begins with the line `guard 1 EPOCH SIZE SIZE SIZE`, and three parts of those sizes follow:

1. The transaction that replaces the nftables table. Its second message creates the table if that is missing, and its
   third deletes it.
2. The routes that stand in for the table while nftables.service starts.
3. The routes that stand in for it during a shutdown.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from pyroute2.netlink import NLM_F_REQUEST

from weavemesh.base.types import IPNetwork, overlap, without
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, PROTOCOL, UNREACHABLE_METRIC, KernelRoute
from weavemesh.linux.netlink.sockets import pack_message
from weavemesh.linux.nftables import messages
from weavemesh.linux.nftables.rules import Table
from weavemesh.mesh.guard.table import Destinations

_HELD_METRIC: Final = UNREACHABLE_METRIC + 1
"""This differs from the agent's metric, so that the loader never removes one of the agent's routes."""


def encode(destinations: Destinations, *, epoch: int) -> bytes:
    """Return the content of the file, without the checksum line."""
    table = destinations.table(at_boot=True)
    replacement = [*messages.delete_table(table.name), *messages.additions(Table(table.name), table)]
    networks = list(_unreachable(destinations))
    # nft may need a resolver in the range, and must not fail to load the operator's rules for lack of it.
    servers = [ip_network(server.address) for server in destinations.bypass.servers if "/" not in server.address]
    without_servers = [network for network in networks if not any(overlap(network, server) for server in servers)]
    parts = (
        messages.transaction(replacement, table.family),
        _routes(without_servers, metric=_HELD_METRIC),
        _routes(networks, metric=UNREACHABLE_METRIC),
    )
    return b"guard 1 %d %d %d %d\n" % (epoch, *map(len, parts)) + b"".join(parts)


def _unreachable(destinations: Destinations) -> Iterator[IPNetwork]:
    """Yield the prefixes for which a running agent has `unreachable` routes."""
    yield from (ip_network(protected.network) for protected in destinations.ranges)
    for protected in destinations.routed:
        if not protected.is_local:
            local = [ip_network(prefix) for prefix, _ in protected.exceptions]
            yield from without(ip_network(protected.network), local)


def _routes(networks: Iterable[IPNetwork], *, metric: int) -> bytes:
    return b"".join(_route(network, metric=metric) for network in networks)


def _route(network: IPNetwork, *, metric: int) -> bytes:
    route = KernelRoute(network, "unreachable", MAIN_TABLE, index=None, source=None, metric=metric, protocol=PROTOCOL)
    kind, flags, payload = rtnetlink.add_route(route).message
    return pack_message(kind, flags | NLM_F_REQUEST, 0, payload)
