"""Tracks the interfaces of this host's pods, and maintains the multicast routes inside the pods."""

import asyncio
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.multicast import codes, routes
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress, WiredPod, WiringFailed
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.netlink.rtnetlink import RouteSocket

SET_UP_S: Final = 10.0
"""Time allowed for Docker to move the pod's end of a veth pair into the container and configure it."""
INTERVAL_S: Final = 0.05
"""Minimum interval between reconcile passes. It batches the work when many pods start together."""
DELAY_S: Final = 1.0
"""Delay before the pods' interfaces are listed again after a change that is not urgent. Listing them during every CNI
ADD would make ADD 15% slower.
"""


class Pod(Struct, frozen=True):
    """The veth interface that connects a pod to this host."""

    link: str
    """The name of the host's end of the veth pair."""
    index: int
    """The interface index of the host's end of the veth pair. It changes if the pair is recreated under the same name.
    """
    mtu: int
    address: PodAddress


class OwnPods:
    """Tracks the pod interfaces that exist in the kernel, and sets the pods' multicast routes."""

    def __init__(self, service: PodService) -> None:
        self._service = service
        self.by_index: Mapping[int, Pod] = {}
        self.is_read = False
        self.changed = Notifier[()]("a change of the pods' interfaces")
        self._mtu = 0xFFFF
        """The smallest MTU of any multicast member seen since the agent started."""
        self._routed: dict[Pod, int | None] = {}
        """Maps each pod whose multicast routes are set up to the MTU of those routes, or to None if their MTU is not
        limited.
        """
        self._seen_at: dict[Pod, float] = {}
        self._problems: dict[Pod, Problem] = {}
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        self._timer: asyncio.TimerHandle | None = None
        self.wake()

    def problems(self) -> list[Problem]:
        """Return the problem of the first pod whose routes could not be set. Other pods usually fail for the same
        reason.
        """
        return list(self._problems.values())[:1]

    def wake(self) -> None:
        """Schedule a reconcile pass, because pods may have been added or removed."""
        self._reconciler.wake()

    def wake_later(self) -> None:
        """Reread the pods' interfaces and update their multicast routes after a short delay. Use this if it is not
        urgent.
        """
        loop = asyncio.get_running_loop()
        if self._timer is None or self._timer.when() <= loop.time():
            self._timer = loop.call_later(DELAY_S, self.wake)

    async def refresh(self) -> None:
        """Reread the pods' interfaces from the kernel, and wait until that has finished."""
        self.wake()
        await self._reconciler.wait_attempted()

    def limit_mtu(self, mtu: int) -> None:
        """Make pods fragment multicast packets that are larger than `mtu`, because some receivers cannot accept larger
        ones.
        """
        if mtu < self._mtu:
            self._mtu = mtu
            self.wake()

    async def run(self) -> None:
        """Keep the pod list and the pods' multicast routes up to date until cancelled."""
        await self._reconciler.run()

    async def _reconcile(self) -> None:
        await self._read()
        for pod in self._unrouted():
            await self._route(pod)
        now = asyncio.get_running_loop().time()
        is_setting_up = any(now < self._seen_at[pod] + SET_UP_S for pod in self._unrouted())
        self._reconciler.resync_s = INTERVAL_S if is_setting_up else None

    async def _read(self) -> None:
        try:
            pods = await self._listed()
        except (WiringFailed, OSError):
            # An interface has just disappeared. Its removal will cause the interfaces to be listed again.
            return
        if pods != self.by_index or not self.is_read:
            now = asyncio.get_running_loop().time()
            # Pods that appear after the first listing got their multicast routes when they were attached. Only the pods
            # that existed before this agent started still need to be checked.
            new = [pod for pod in pods.values() if pod not in self._seen_at] if self.is_read else []
            self._routed |= dict.fromkeys(new)
            self.by_index, self.is_read = pods, True
            self._seen_at = {pod: self._seen_at.get(pod, now) for pod in pods.values()}
            self._routed = {pod: mtu for pod, mtu in self._routed.items() if pod in self._seen_at}
            self._problems = {pod: problem for pod, problem in self._problems.items() if pod in self._seen_at}
            self.changed.notify()

    async def _listed(self) -> dict[int, Pod]:
        links = await self._service.links()
        indexes, pods = {name: index for index, name in socket.if_nameindex()}, {}
        for ident, link in links.items():
            index, address = indexes.get(link.host_ifname), self._service.addresses.address_of(ident)
            if index is not None and address is not None and not self._service.addresses.is_lost(ident):
                known = self.by_index.get(index)
                mtu = known.mtu if known else await asyncio.to_thread(_mtu_of, link.host_ifname)
                pods[index] = Pod(link.host_ifname, index, mtu, address)
        return pods

    async def route_new(self, spec: AttachmentSpec, wired: WiredPod) -> None:
        """Set the multicast routes of a newly attached pod, if it needs any."""
        mtu = self._limit(spec.mtu)
        if routes.are_needed(wired, mtu=mtu):
            # The pod may already be gone.
            with suppress(OSError):
                await asyncio.to_thread(routes.route_new, spec, wired, mtu=mtu)

    def _limit(self, mtu: int) -> int | None:
        """Return the MTU for the multicast routes of a pod whose interface has this `mtu`.

        Returns None if the interface's MTU is already small enough for all multicast receivers.
        """
        return self._mtu if self._mtu < mtu else None

    def _unrouted(self) -> list[Pod]:
        return [pod for pod in self.by_index.values() if self._routed.get(pod, 0) != self._limit(pod.mtu)]

    async def _route(self, pod: Pod) -> None:
        mtu = self._limit(pod.mtu)
        self._problems.pop(pod, None)
        try:
            if not await asyncio.to_thread(routes.route_running, pod.link, pod.address, mtu=mtu):
                return
        except OSError as error:
            self._problems[pod] = codes.MULTICAST_ROUTE_FAILED(
                f"the routes for multicast groups cannot be set in {pod.address.ipv4}: {error}",
                remedy="check that the agent can open /dev/net/tun, and restart it",
            )
        # Record the pod's multicast routes as set even after a failure, because a retry would fail in the same way.
        self._routed[pod] = mtu


def _mtu_of(name: str) -> int:
    with RouteSocket() as netlink:
        link = netlink.link(name)
    return 0xFFFF if link is None else link.mtu
