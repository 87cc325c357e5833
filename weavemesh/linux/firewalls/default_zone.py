"""Finds the ports that firewalld would open to the mesh if our interfaces were in no zone. All calls block.

The ports come from firewalld's rules in the kernel. These have its services, rich rules, policies and targets resolved,
and an agent in a container can read them too.
"""

import socket
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from weavemesh.base.types import IPNetwork
from weavemesh.linux.firewalls.accept_rules import Table
from weavemesh.linux.firewalls.host_ports import OpenPorts
from weavemesh.linux.firewalls.needed_packets import CLIENT_PORT, Packet

_PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP, "sctp": socket.IPPROTO_SCTP}
_PORTS_END: Final = 2**16
_IN_NO_ZONE: Final = "/"
"""No interface can have this name."""


def open_ports(table: Table, chain: str, mesh: Sequence[IPNetwork]) -> OpenPorts:
    """Return the ports that the input `chain` certainly accepts from both ends of the mesh's ranges.

    Raises OSError if the rules cannot be read.
    """
    ports: dict[tuple[int, str], tuple[range, ...]] = {}
    for name, protocol in _PROTOCOLS.items():
        spans = list(_spans(table, protocol))
        for network in mesh:
            accepted = (span for span in spans if _accepts(table, chain, network, protocol=protocol, port=span[0]))
            ports[network.version, name] = tuple(accepted)
    return ports


def _spans(table: Table, protocol: int) -> Iterator[range]:
    """Split all ports into ranges within which the rules make no difference."""
    edges = {0, _PORTS_END}
    for rule in table.rules():
        values = rule.compared_values() | rule.range_limits()
        if bytes([protocol]) in values:
            edges.update(int.from_bytes(value) + step for value in values if len(value) == 2 for step in (0, 1))
    return (range(*ends) for ends in pairwise(sorted(edges)))


def _accepts(table: Table, chain: str, network: IPNetwork, *, protocol: int, port: int) -> bool:
    packets = (
        Packet(source, network[2], (CLIENT_PORT, port), protocol, in_interface=_IN_NO_ZONE)
        for source in (network[1], network[-2])
    )
    return all(table.outcomes(chain, packet, policy_drops=False) == {True} for packet in packets)
