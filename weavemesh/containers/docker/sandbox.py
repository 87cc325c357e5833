"""Configures what dockerd cannot set up inside a new container: multicast routes and some IPv6 settings.

This usually finishes before the container's process starts.
"""

import asyncio
import errno
import logging
from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from weavemesh.base.logs import Event, log
from weavemesh.containers.multicast import routes
from weavemesh.containers.pods import address_order, link_local, localhost
from weavemesh.linux.netns import visit

POLL_INTERVAL_S: Final = 0.005
"""Minimum interval for polling whether the container's interface is ready. Polling is needed because dockerd does not
notify plugins between setting up the interface and starting the container.
"""
START_S: Final = 60.0
"""Time allowed for dockerd to set up the container's interface."""

_NOT_READY_ERRNOS: Final = (errno.ENOENT, errno.EINVAL, errno.ENETDOWN, errno.ENODEV, errno.EACCES)


async def add_routes(path: str, ipv6: IPv6Address | None, *, is_attached: Callable[[], bool]) -> None:
    """Set up the multicast routes in the container's network namespace at `path`, retrying until the namespace is
    ready.

    If the container has an IPv6 address, also remove its link-local address and make names prefer IPv4. Failures are
    logged. The retries stop when `is_attached` returns False.
    """
    steps: dict[str, Callable[[], None]] = {}
    if ipv6 is not None:
        steps["names lead to IPv6 first"] = lambda: address_order.prefer_ipv4(ipv6, _interface_with(ipv6))
        steps["its link-local address stays"] = lambda: link_local.remove(_interface_with(ipv6))
        steps["localhost stays ::1"] = partial(_prefer_ipv4, ipv6)
        steps["IPv6 groups have no route"] = lambda: routes.add_ipv6(ipv6, _interface_with(ipv6))
    steps["the routes for IPv4 groups stay preliminary"] = routes.replace_preliminary
    loop = asyncio.get_running_loop()
    begin = loop.time()
    while (errors := await asyncio.to_thread(_attempt, path, steps)) and is_attached():
        waited_s = loop.time() - begin
        steps = {
            effect: steps[effect]
            for effect in errors
            if errors[effect].errno in _NOT_READY_ERRNOS and waited_s < START_S
        }
        for effect in errors.keys() - steps:
            log(logging.WARNING, Event.CONTAINER_FAILED, container=path, reason=f"{effect}: {errors[effect]}")
        # Back off gradually, because setting up a container's network takes longer when many containers start together.
        await asyncio.sleep(max(POLL_INTERVAL_S, waited_s / 50))


def _attempt(path: str, steps: Mapping[str, Callable[[], None]]) -> dict[str, OSError]:
    """Run each step in the network namespace at `path`, and return the errors of the steps that failed."""
    errors = {}
    for effect, step in steps.items():
        try:
            with open(path, "rb") as netns:
                visit(netns.fileno(), step)
        except OSError as error:
            errors[effect] = error
    return errors


def _prefer_ipv4(address: IPv6Address) -> None:
    _interface_with(address)
    localhost.prefer_ipv4(address)


def _interface_with(address: IPv6Address) -> int:
    for line in Path("/proc/thread-self/net/if_inet6").read_text().splitlines():
        if line.startswith(address.packed.hex()):
            return int(line.split()[1], 16)
    raise OSError(errno.ENODEV, f"no interface has {address}")
