"""Publishes which pods actually have their IPv6 address, so that clients do not time out on an unused address.

A Docker network may lack IPv6. A runtime, another plugin or the pod itself may also disable IPv6 after the pod is
attached. The kernel does not notify the host's namespace of such a change, so pods are polled, with exponential
backoff.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv6Address
from typing import Final

from msgspec import Struct

from weavemesh.base.types import DEVICE_IDENT, HOST_IDENT
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory

INTERVAL_S_MIN: Final = 0.05
INTERVAL_S_MAX: Final = 30.0


class _Schedule(Struct):
    entry: Entry
    """The pod's directory entry. When it changes, the pod is polled for its IPv6 address as often as a new pod."""
    since: float
    due: float


class Ipv6Presence:
    """Polls this host's pods for their IPv6 addresses, and records the results in the directory."""

    def __init__(self, directory: Directory, addresses: PodAddresses, *, kernel: HostKernel, interface: str) -> None:
        self._kernel = kernel
        self._directory, self._addresses, self._interface = directory, addresses, interface
        self._schedules: dict[str, _Schedule] = {}
        self._links: dict[str, Link] = {}
        """The host end of each pod's veth pair, by ident. Without this cache, reading the interfaces of 100 pods would
        account for half of an idle agent's work.
        """
        self._own_changed = asyncio.Event()
        directory.own_changed.watch(self._own_changed.set)

    async def run(self) -> None:
        """Poll whether each pod has its IPv6 address, until cancelled. No timer runs while there are no pods."""
        loop = asyncio.get_running_loop()
        while True:
            self._own_changed.clear()
            now = loop.time()
            is_enabled = self.check_host()
            if due := self._take_due(now):
                # Ignore errors, because each pod's IPv6 address is looked up again at its next scheduled poll.
                with suppress(OSError):
                    for ident, has_ipv6 in (await asyncio.to_thread(self._check, due)).items():
                        self._directory.set_has_ipv6(ident, has_ipv6=has_ipv6 and is_enabled)
            await asyncio.sleep(INTERVAL_S_MIN)
            next_at = min((schedule.due for schedule in self._schedules.values()), default=None)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next_at):
                    await self._own_changed.wait()

    def check_host(self) -> bool:
        """Return whether this host has IPv6 enabled, and record the result in the directory."""
        is_enabled = _is_enabled(self._kernel, self._interface)
        self._directory.set_has_ipv6(HOST_IDENT, has_ipv6=is_enabled)
        return is_enabled

    def _check(self, addresses: Mapping[str, IPv6Address]) -> dict[str, bool]:
        with self._kernel.route_socket() as netlink:
            return _check_pods(addresses, self._links, netlink)

    def _take_due(self, now: float) -> dict[str, IPv6Address]:
        """Select the pods to poll for their IPv6 address now, and schedule their next poll. Return the addresses by
        ident.

        Polls back off exponentially, starting over whenever the pod's directory entry changes. Pods that have reached
        the maximum interval, INTERVAL_S_MAX, are all polled together.
        """
        before, self._schedules = self._schedules, {}
        due = {}
        for ident, entry in self._directory.pods().items():
            if ident.startswith(DEVICE_IDENT):
                continue
            schedule = before.get(ident)
            if schedule is None or schedule.entry != entry:
                # Delay the first poll for the pod's IPv6 address. A pod enters the directory before it has an
                # interface, so an immediate poll would only slow down its setup.
                schedule = _Schedule(entry, since=now, due=now + INTERVAL_S_MIN)
            self._schedules[ident] = schedule
            if schedule.due <= now:
                schedule.due = now + min(now - schedule.since, INTERVAL_S_MAX - now % INTERVAL_S_MAX)
                if (address := self._addresses.address_of(ident)) and address.ipv6:
                    due[ident] = address.ipv6
        self._links = {ident: link for ident, link in self._links.items() if ident in self._schedules}
        return due


def _check_pods(addresses: Mapping[str, IPv6Address], links: dict[str, Link], netlink: RouteSocket) -> dict[str, bool]:
    """Return whether each pod has its IPv6 address, by ident. Pods without a complete mesh interface are omitted."""
    present = {}
    for ident, address in addresses.items():
        if ident in links and netlink.peer_has_address(links[ident], address):
            present[ident] = True
            continue
        link = netlink.link(host_ifname(ident))
        if link and link.alias and (has_address := netlink.peer_has_address(link, address)) is not None:
            present[ident], links[ident] = has_address, link
    return present


def _is_enabled(kernel: HostKernel, interface: str) -> bool:
    """Return whether IPv6 is enabled on the tunnel device. A device that does not exist yet counts as enabled."""
    is_in_kernel = bool(kernel.sysctl("net/ipv6/conf/all/disable_ipv6"))
    return is_in_kernel and kernel.sysctl(f"net/ipv6/conf/{interface}/disable_ipv6") != "1"
