"""Makes 127.0.0.1 the first address of `localhost` in Docker containers that have IPv6 from the mesh.

Many servers listen only on IPv4, and health checks such as busybox's wget try only the first address. Resolvers put ::1
first if a UDP socket to it has the source address ::1 (RFC 6724, section 6, rules 2 and 5). So a route gives UDP to ::1
the container's address in the mesh as its source. The kernel undoes this when that address is removed.
"""

import asyncio
import errno
import logging
import re
from collections.abc import Callable
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base.logs import Event, log
from weavemesh.linux import rtnetlink
from weavemesh.linux.netns import visit
from weavemesh.linux.rtnetlink import RouteSocket

POLL_INTERVAL_S: Final = 0.005
"""dockerd calls no plugin between adding the address and starting the container's program."""
START_S: Final = 60.0
"""How long dockerd may take to add the address."""

_LOOPBACK: Final = IPv6Address("::1")
_LOOPBACK_IN_PROC: Final = "".join(f"{word:08X}" for word in memoryview(_LOOPBACK.packed).cast("I"))
_LISTENS_AT_LOOPBACK: Final = re.compile(rf": {_LOOPBACK_IN_PROC}:\w+ 0+:0+ ")
_TABLE: Final = rtnetlink.PROTOCOL


async def prefer_ipv4(path: str, address: IPv6Address, *, is_attached: Callable[[], bool]) -> None:
    """Add the route as soon as the network namespace at this path has this address. Failures are logged."""
    loop = asyncio.get_running_loop()
    begin = loop.time()
    try:
        while not await asyncio.to_thread(_try_in, path, address):
            waited_s = loop.time() - begin
            if waited_s > START_S or not is_attached():
                return
            # If many containers start together, each step takes longer.
            await asyncio.sleep(max(POLL_INTERVAL_S, waited_s / 50))
    except OSError as error:
        log(logging.WARNING, Event.CONTAINER_FAILED, address=address, reason=f"localhost stays ::1: {error}")


def _try_in(path: str, address: IPv6Address) -> bool:
    """False if the namespace or the address is not there yet."""
    try:
        with open(path, "rb") as netns:
            return visit(netns.fileno(), lambda: _add_route(address))
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EINVAL, errno.ENETDOWN, errno.EACCES):
            raise
        return False


def _add_route(address: IPv6Address) -> bool:
    tables = Path("/proc/thread-self/net")
    if address.packed.hex() not in (tables / "if_inet6").read_text():
        return False
    # A container that was running before may have a server at the address that `localhost` had then.
    if _LISTENS_AT_LOOPBACK.search((tables / "tcp6").read_text()):
        return True
    route = replace(rtnetlink.local_route(_LOOPBACK), table=_TABLE, source=address)
    with RouteSocket() as netlink:
        netlink.perform(rtnetlink.add_route(route, replace=True))
        for step in rtnetlink.add_first_udp_rule(_LOOPBACK, _TABLE):
            netlink.perform(step, allowed=(errno.EEXIST, errno.ENOENT))
    return True
