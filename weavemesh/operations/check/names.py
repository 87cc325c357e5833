"""Tests name resolution from a pod by querying this host's DNS server, as a container would."""

import asyncio
import socket
from contextlib import suppress
from typing import Final

import dns.message

from weavemesh.base.host_port import DNS_PORT
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import resolv_conf
from weavemesh.operations.check.diagnose import NamesResult
from weavemesh.operations.check.probe_packets import socket_in
from weavemesh.operations.status.report import StatusReport

TIMEOUT_S: Final = 3.5
"""Timeout of a query for a mesh name. It allows for Linux retransmitting a SYN after 1 s and 3 s."""
OUTSIDE_TIMEOUT_S: Final = 10.0
"""Timeout of a query for an external name. The DNS server itself waits up to 9 s for the host's resolvers."""
_NOERROR, _NXDOMAIN = 0, 3


async def check_names(report: StatusReport, netns_fd: int) -> NamesResult | None:
    """Resolve this host's name and an external name from inside the pod.

    Return None if pods do not use this host's DNS server, as on Kubernetes.
    """
    ourselves = next(peer for peer in report.peers if peer.ourselves)
    if report.dns is None or ourselves.node is not None:
        return None
    name = f"{ourselves.name}.{report.dns.domain}"
    udp, tcp = await asyncio.gather(
        *(_query(name, netns_fd, kind, timeout_s=TIMEOUT_S) for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM))
    )
    finds_outside = None
    if udp is not None and (not report.dns.upstream or resolv_conf.has_route(report.dns.upstream)):
        code = await _query(resolv_conf.unknown_name(), netns_fd, socket.SOCK_DGRAM, timeout_s=OUTSIDE_TIMEOUT_S)
        finds_outside = code in (_NOERROR, _NXDOMAIN)
    return NamesResult(over_udp=udp == _NOERROR, over_tcp=tcp == _NOERROR, finds_outside=finds_outside)


async def _query(name: str, netns_fd: int, kind: int, *, timeout_s: float) -> int | None:
    """Send a DNS query from the pod, and return the response code, or None if no response arrives."""
    loop = asyncio.get_running_loop()
    is_tcp = kind == socket.SOCK_STREAM
    with suppress(OSError, TimeoutError), await socket_in(netns_fd, 4, kind) as client:
        async with asyncio.timeout(timeout_s):
            await loop.sock_connect(client, (str(GATEWAY_IPV4), DNS_PORT))
            await loop.sock_sendall(client, dns.message.make_query(name, "A").to_wire(prepend_length=is_tcp))
            header = (await loop.sock_recv(client, 512))[2 if is_tcp else 0 :]
            return header[3] & 0x0F if len(header) > 3 else None
    return None
