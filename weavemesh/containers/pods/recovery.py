"""Reconnects the containers that are already attached when the agent starts, and keeps their addresses.

After `weavemesh down`, the containers' interfaces still exist but are down. If the state directory has been lost, only
the kernel knows the containers' addresses, so the agent claims those addresses before it allocates any others. If the
state directory was restored from a backup and contradicts the kernel, the kernel takes precedence.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

from weavemesh.base import supervision
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.pods.addresses import InvalidAddress, PodAddresses
from weavemesh.containers.pods.codes import POD_ADDRESS_LOST
from weavemesh.containers.pods.model import PodLink, WiringFailed
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable

CLAIM_S = 5.0
"""Timeout for one attempt to claim an address. The peer that owns the address may be unreachable."""
_CREATE_AGAIN = "create the container again"


class PodRecovery:
    """Restores the interfaces and addresses of the containers that were attached before this agent started."""

    def __init__(self, addresses: PodAddresses, wiring: PodWiring, *, repair: Callable[[], Awaitable[object]]) -> None:
        self._repair = repair
        self._addresses = addresses
        self._wiring = wiring
        self._lost: dict[str, PodLink] = {}
        """Maps the ident of each running container that has no address in the state directory to the host end of its
        veth pair.
        """
        self._reasons: dict[str, str] = {}
        """Maps a container's ident to the reason why the last attempt to reallocate its address failed."""

    @property
    def problems(self) -> tuple[Problem, ...]:
        """Problems that list the containers that have lost their address and are unreachable, one per cause."""
        by_cause: dict[tuple[str, str], list[str]] = {}
        for ident, reason in self._reasons.items():
            link = self._lost[ident]
            owner = link.ipv4 and self._addresses.owner_of(link.ipv4)
            cause = _owned_by(owner) if owner else (reason, _CREATE_AGAIN)
            by_cause.setdefault(cause, []).append(f"{link.display_name} ({link.ipv4})")
        return tuple(
            POD_ADDRESS_LOST(f"other hosts cannot reach {', '.join(sorted(display_names))}: {reason}", remedy=remedy)
            for (reason, remedy), display_names in by_cause.items()
        )

    async def begin(self) -> None:
        """Start reallocating the addresses of running containers that are missing from the state directory.

        Call this before any other address is allocated.
        """
        try:
            links = await self._wiring.links_by_index()
            self._forget_outdated(links)
        except WiringFailed as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, reason=error.reason)
            return
        for link in links.values():
            if link.ident is None or link.ipv4 is None:
                continue
            if self._addresses.address_of(link.ident) and self._addresses.entry_of(link.ident) is None:
                self._addresses.expect(link.ident, link.label, link.ipv4)
            if self._addresses.address_of(link.ident) is None:
                self._lost[link.ident] = link
                self._addresses.expect(link.ident, link.label, link.ipv4)
                self._addresses.start_claim(link.ident, link.ipv4, deadline_s=CLAIM_S)

    def _forget_outdated(self, links: Mapping[int, PodLink]) -> None:
        """Discard the stored addresses and labels of pods where the veths in the kernel contradict them.

        That is the case if a pod has a different address or a new veth, or if another pod is using its address.
        """
        by_ident = {link.ident: (index, link) for index, link in links.items() if link.ident and link.ipv4}
        in_use = {link.ipv4 for _, link in by_ident.values()}
        for ident in filter(lambda ident: ident not in (HOST_IDENT, EXPOSED_IDENT), self._addresses.idents()):
            address, entry = self._addresses.address_of(ident), self._addresses.entry_of(ident)
            assert address is not None, "it is among the idents"
            if ident not in by_ident:
                if address.ipv4 in in_use:
                    self._addresses.forget(ident)
                continue
            index, link = by_ident[ident]
            if link.ipv4 != address.ipv4:
                self._addresses.forget(ident)
            elif entry is not None and entry.link_index not in (0, index):
                self._addresses.expect(ident, link.label, address.ipv4)

    async def run(self) -> None:
        """Keep trying to reallocate containers' lost addresses, until each container has its address or has exited."""
        await supervision.supervise(*(partial(self._reclaim, ident, link) for ident, link in self._lost.items()))

    async def _reclaim(self, ident: str, link: PodLink) -> None:
        assert link.ipv4 is not None, "without an address there is nothing to claim"
        loop = asyncio.get_running_loop()
        while True:
            next_try = loop.time() + CLAIM_S
            try:
                held = self._addresses.address_of(ident)
                has_new_address = held is not None and held.ipv4 != link.ipv4
                if has_new_address or link.host_ifname not in {
                    present.host_ifname for present in await self._wiring.list_pod_links()
                }:
                    break
                await self._addresses.allocate(ident, (link.ipv4,), deadline_s=CLAIM_S)
                await self._addresses.durable()
                await self._repair()
            except (AllocationRefused, InvalidAddress, NotDurable, WiringFailed) as error:
                self._reasons[ident] = error.reason if isinstance(error, WiringFailed) else error.problem.sentence
                # The sleep returns immediately if the claim itself took the whole interval.
                await asyncio.sleep(next_try - loop.time())
            else:
                log(
                    logging.INFO, Event.CONTAINER_ATTACHED, container=ident, address=link.ipv4, reason="address claimed"
                )
                break
        # The container has exited, so remove its directory entry and cancel any pending request for its address.
        if self._addresses.address_of(ident) is None:
            with suppress(NotDurable):
                await self._addresses.release(ident)
        del self._lost[ident]
        self._reasons.pop(ident, None)


def _owned_by(owner: str) -> tuple[str, str]:
    """Return why a container is unreachable when its address belongs to the peer `owner`, and the remedy."""
    remove = f"if that was this host before it lost its state, run `weavemesh rmpeer {owner}`"
    return f"the host {owner} owns the address", f"{_CREATE_AGAIN}, or, {remove}"
