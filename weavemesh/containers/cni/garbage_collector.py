"""Releases the addresses and interfaces of containers that no longer exist.

The kernel deletes a container's veth pair along with its network namespace, so two states need cleaning up:

- An address without an interface: the container exited without a DEL, or a crash interrupted the ADD.
- An incomplete interface: a crash interrupted the ADD.

Each candidate is checked again under the attachment's lock before it is released. A complete interface without an
address belongs to a running container and is kept (`weavemesh.containers.pods.recovery`).

An address from the IPAM plugin is released when the other plugin's veth pair is gone
(`weavemesh.containers.pods.delegated`). The CNI command GC also releases all attachments that the runtime does not
list.
"""

import asyncio
import logging

from weavemesh.base import supervision
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.containers.cni.manual_attachment import docker_attachment
from weavemesh.containers.cni.request import Request, is_attachment
from weavemesh.containers.cni.result import CniError, ErrorCode
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.delegated import DelegatedPods
from weavemesh.containers.pods.model import IPAM_PREFIX, PodLink, WiringFailed, host_ifname, short_container_id
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.mesh.control.address_pool import NotDurable

INTERVAL_S = 1.5
"""Interval between garbage collections. The DNS name of an exited container stays published until the next one."""
IDLE_INTERVAL_S = 60.0
"""Interval between garbage collections while this host has no pods. It is long, because the only possible work is to
retry a failed cleanup.
"""
NETNS_TEARDOWN_S = 3.0
"""Time allowed for the kernel to remove the interfaces of a destroyed network namespace."""
POLL_INTERVAL_S = 0.05
_FAILURES = (WiringFailed, NotDurable)


class GarbageCollector:
    """Releases the addresses and interfaces of containers that exited without a CNI DEL.

    It shares its locks with the CNI plugin, so that a cleanup cannot race with an ADD or DEL.
    """

    def __init__(
        self, addresses: PodAddresses, wiring: PodWiring, lock: KeyedLock, *, delegated: DelegatedPods
    ) -> None:
        self._delegated = delegated
        self._addresses = addresses
        self._wiring = wiring
        self._lock = lock

    async def run(self) -> None:
        """Collect garbage periodically until cancelled."""
        while True:
            with supervision.contained("the garbage collector"):
                await self.collect()
            await self._addresses.wait_for_pods(timeout_s=IDLE_INTERVAL_S)
            await asyncio.sleep(INTERVAL_S)

    async def collect(self) -> None:
        """Release the addresses and interfaces of exited containers. Failures are logged and left to the next run."""
        try:
            links = await self._links()
            held = {host_ifname(ident): ident for ident in self._addresses.idents() if _ends_with_container(ident)}
            suspects = {name for name in held if name not in links and not self._addresses.is_reserved(held[name])}
            suspects |= {name for name, link in links.items() if not link.is_complete}
            for name in sorted(suspects):
                await self._collect_one(name, held.get(name))
            await self._collect_delegated()
        except _FAILURES as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, reason=f"cannot clean up after ended containers: {error}")

    async def _collect_delegated(self) -> None:
        for ident in self._delegated.without_veth():
            async with self._lock.take(host_ifname(ident)):
                if await self._delegated.has_ended(ident):
                    await self._release(ident, why="its container has ended")
        await self._delegated.refresh()

    async def free_requested_addresses(self, request: Request) -> None:
        """Release the requested addresses if their containers have exited, waiting briefly for any that are exiting.

        Raises CniError if a running container uses one of the addresses.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + NETNS_TEARDOWN_S
        for ident in self._conflicting_attachments(request):
            while self._addresses.address_of(ident) is not None and not self._addresses.is_reserved(ident):
                link = (await self._links()).get(host_ifname(ident))
                if link is None and _ends_with_container(ident):
                    await self._collect_one(host_ifname(ident), ident)
                elif ident == request.ident:
                    # The requesting container itself already has a different address. Do not wait, and let the
                    # allocator report the conflict.
                    break
                elif loop.time() < deadline:
                    await asyncio.sleep(POLL_INTERVAL_S)
                else:
                    user = link.display_name if link else short_container_id(ident)
                    raise CniError(
                        ErrorCode.TRY_AGAIN_LATER,
                        f"the address {request.pod_options.addresses[0]} is in use by {user} on this host",
                        "request another address, or detach that container",
                    )

    def _conflicting_attachments(self, request: Request) -> list[str]:
        """Return the idents of the attachments that must be released before the request can get its addresses."""
        wanted = set(request.pod_options.addresses)
        if not wanted:
            return []
        held = {
            ident: set(address.all())
            for ident in self._addresses.idents()
            if (address := self._addresses.address_of(ident))
        }
        return [
            ident
            for ident, addresses in held.items()
            if is_attachment(ident) and (ident == request.ident) == wanted.isdisjoint(addresses)
        ]

    async def collect_unlisted(self, request: Request) -> None:
        """Handle the GC command by releasing all attachments of the network that the runtime does not list as valid.

        Raises CniError if any of them cannot be released.
        """
        if request.valid is None:
            return
        failures: list[str] = []
        for ident in sorted(await self._idents_of(request) - request.valid):
            try:
                async with self._lock.take(host_ifname(ident)):
                    await self._release(ident, why="the runtime does not list it")
            except _FAILURES as error:
                failures.append(f"{ident}: {error}")
        if failures:
            raise CniError(
                ErrorCode.TRY_AGAIN_LATER, "some stale attachments could not be released", "; ".join(failures)
            )

    async def _idents_of(self, request: Request) -> set[str]:
        prefix = f"{IPAM_PREFIX if request.is_ipam else ''}{request.network}/"
        idents = {ident for ident in self._addresses.idents() if ident.startswith(prefix)}
        if not request.is_ipam:
            idents |= {
                link.ident for link in (await self._links()).values() if link.ident and link.ident.startswith(prefix)
            }
        return {ident for ident in idents if request.is_ipam or is_attachment(ident)}

    async def _links(self) -> dict[str, PodLink]:
        return {link.host_ifname: link for link in await self._wiring.list_pod_links()}

    async def _collect_one(self, name: str, ident: str | None) -> None:
        async with self._lock.take(name):
            link = (await self._links()).get(name)
            has_address = ident is not None and self._addresses.address_of(ident) is not None
            if link is not None and link.is_complete:
                # The interface is fully configured, which means that an ADD finished before we took the interface's
                # lock.
                return
            if link is None and not has_address:
                # Nothing is left to release, which means that a DEL finished before we took the interface's lock.
                return
            ident = ident or (link.ident if link else None)
            # If the interface has no ident, the ADD that created it was interrupted before storing anything.
            if ident is None:
                await self._wiring.detach(name)
                log(logging.WARNING, Event.CONTAINER_DETACHED, link=name, reason="an interrupted ADD left it")
            else:
                await self._release(ident, why="its container has ended")

    async def _release(self, ident: str, *, why: str) -> None:
        await self._wiring.detach(host_ifname(ident))
        await self._addresses.release(ident)
        log(logging.WARNING, Event.CONTAINER_DETACHED, container=ident, reason=why)


def _ends_with_container(ident: str) -> bool:
    """Return whether the address held under `ident` should be released when the container's interface disappears.

    The result is False for a Docker container, which keeps its address so that it can be started again.
    """
    return is_attachment(ident) and docker_attachment(ident) is None
