"""Tests whether a pod can connect to addresses outside the mesh.

The test opens a TCP connection to another host's underlay address or to a name server. It only uses targets that this
host itself can connect to.
"""

import asyncio
from collections.abc import Iterator
from typing import Final

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.linux import resolv_conf
from weavemesh.operations.check.diagnose import OutsideResult
from weavemesh.operations.check.probe_packets import can_connect
from weavemesh.operations.status.report import StatusReport

CANDIDATES_MAX: Final = 8
HOST_TIMEOUT_S: Final = 1.0
POD_TIMEOUT_S: Final = 3.5
"""Connection timeout in the pod. It allows for Linux retransmitting the SYN after 1 s and 3 s."""


async def check_outside(report: StatusReport, netns_fd: int, *, masquerades: bool) -> list[OutsideResult]:
    """Test outbound TCP from the pod, and return one result per address family in which this host reaches a target."""
    candidates = list(dict.fromkeys((*(_hosts(report) if masquerades else ()), *_name_servers())))
    results = await asyncio.gather(*(_check_family(version, candidates, netns_fd) for version in (4, 6)))
    return [result for result in results if result is not None]


async def _check_family(version: int, candidates: list[tuple[IPAddress, int]], netns_fd: int) -> OutsideResult | None:
    candidates_tried = [(address, port) for address, port in candidates if address.version == version][:CANDIDATES_MAX]
    answers = await asyncio.gather(
        *(can_connect(*candidate, netns_fd=None, timeout_s=HOST_TIMEOUT_S) for candidate in candidates_tried)
    )
    reached = [candidate for candidate, answer in zip(candidates_tried, answers, strict=True) if answer]
    if not reached:
        return None
    address, port = reached[0]
    return OutsideResult(
        str(address), port, await can_connect(address, port, netns_fd=netns_fd, timeout_s=POD_TIMEOUT_S)
    )


def _hosts(report: StatusReport) -> Iterator[tuple[IPAddress, int]]:
    """Yield the underlay address and port of each peer with a direct UDP path.

    Peers accept control links on the TCP port with the same number as their tunnel's UDP port.
    """
    for peer in report.peers:
        if peer.via == "direct" and peer.transport != "tcp" and peer.endpoint is not None:
            endpoint = Endpoint.parse(peer.endpoint)
            yield endpoint.address, endpoint.port


def _name_servers() -> Iterator[tuple[IPAddress, int]]:
    for address in resolv_conf.read().servers:
        if not address.is_loopback and not address.is_link_local:
            yield address, DNS_PORT
