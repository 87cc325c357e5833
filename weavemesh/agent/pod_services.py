"""The services for this host's pods: the CNI and Docker plugins, their wiring, the packet filter, the exposed address.

The packet filter depends on the networks of the mesh and on the exposed address. This host is exposed while the address
ring has an address for that. So this survives restarts without a file.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from logging import WARNING
from pathlib import Path

from weavemesh.base import supervision
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPAddress, IPNetwork
from weavemesh.cni import deferred_deletes
from weavemesh.cni.frame import Answer, Call
from weavemesh.cni.plugin import Plugin
from weavemesh.cni.result import Dns
from weavemesh.cni.server import CniServer
from weavemesh.control.address_pool import AddressPool
from weavemesh.directory.service import Directory
from weavemesh.dns.client_options import NDOTS
from weavemesh.docker.plugin import Plugin as DockerPlugin
from weavemesh.docker.reattachment import Reattachment
from weavemesh.docker.service import DockerNetwork
from weavemesh.linux.host_monitor import HostWatch
from weavemesh.linux.nft_table_guard import NftTableGuard
from weavemesh.linux.other_firewalls import OtherFilters
from weavemesh.linux.repair_counter import Repairs
from weavemesh.pods import exposed_address, packet_filter
from weavemesh.pods.addresses import PodAddresses
from weavemesh.pods.delegated import DelegatedPods
from weavemesh.pods.ipv6_presence import Ipv6Presence
from weavemesh.pods.model import GATEWAY_IPV4, PodAddress, WiringFailed
from weavemesh.pods.packet_filter import PodFilter
from weavemesh.pods.recovery import PodRecovery
from weavemesh.pods.wiring import PodWiring
from weavemesh.policy.service import PolicyService

CNI_SOCKET_NAME = "cni.sock"
"""In the run folder."""
CHECK_INTERVAL_S = 30.0
"""In case the kernel has not reported a change."""
ALLOCATION_DEADLINE_S = 20.0


class PodServices:
    """Accepts requests from `listen` on, and answers them while `run` runs. Pods stay connected when it ends."""

    def __init__(
        self,
        pool: AddressPool,
        directory: Directory,
        policy: PolicyService,
        *,
        mtu: int,
        interface: str,
        bridges: Callable[[Sequence[IPNetwork]], Awaitable[tuple[str, ...]]],
        control_port: int,
        masquerade: bool,
        dns_domain: str | None = None,
        folder: StateFolder | None = None,
    ) -> None:
        """`interface` is the tunnel device. `bridges` finds other interfaces with addresses in the given networks.

        `dns_domain` is for containers that look up names at this host; None if they do not. Without `folder`, the pods
        of other CNI plugins are not followed.
        """
        self._pool = pool
        self.wiring = PodWiring()
        self.addresses = PodAddresses(pool, directory, policy)
        lock = KeyedLock()
        dns = Dns(nameservers=[str(GATEWAY_IPV4)], search=[dns_domain], options=[NDOTS]) if dns_domain else Dns()
        delegated = None if folder is None else DelegatedPods(self.addresses, folder)
        self._plugin = Plugin(
            addresses=self.addresses, wiring=self.wiring, mtu=mtu, lock=lock, dns=dns, delegated=delegated
        )
        docker = DockerPlugin(addresses=self.addresses, wiring=self.wiring, mtu=mtu, lock=lock)
        self._recovery = PodRecovery(self.addresses, self.wiring)
        self._reattachment = Reattachment(self.addresses, self.wiring, self._plugin.perform)
        self._docker = DockerNetwork(docker, self.addresses)
        self._ipv6 = Ipv6Presence(directory, self.addresses, interface=interface)
        self._table = NftTableGuard(packet_filter.NAME)
        self.other_filters = OtherFilters(interface)
        self._interface = interface
        self._find_bridges = bridges
        self._bridges: tuple[str, ...] = ()
        self._control_port = control_port
        self._masquerade = masquerade
        self._has_dns = dns_domain is not None
        self._failures: tuple[str, ...] = ()
        self._repairs = Repairs()
        self._server: CniServer | None = None

    def listen(self, run_dir: Path) -> None:
        """Accept requests of the CNI executable. See CniServer.open for errors."""
        self._server = CniServer.open(run_dir / CNI_SOCKET_NAME, deferred_deletes=deferred_deletes.FOLDER)

    async def recover(self) -> None:
        """Connect the containers that are already attached. Call it before any address is given away."""
        with supervision.contained("the recovery of pods"):
            await self._recovery.begin()

    async def close(self) -> None:
        """Accept no more requests, and wait until the current wiring is done."""
        if self._server is not None:
            self._server.close()
        await self.wiring.close()

    async def run(self) -> None:
        """Answer requests until cancelled."""
        assert self._server is not None, "`listen` comes first"
        await supervision.supervise(
            partial(self._server.serve, self._plugin),
            self._recovery.run,
            self._reattachment.run,
            self._table.run,
            self.other_filters.run,
            self._docker.run,
            self._ipv6.run,
            self._repair_pods,
            self._follow_host,
            self._follow_ring,
        )

    async def _follow_host(self) -> None:
        """Refresh when the addresses of the host's interfaces change."""
        watch = HostWatch.open(self._interface, "addresses")
        try:
            while True:
                await self.refresh()
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_INTERVAL_S):
                        await watch.changed(settle_s=0)
        finally:
            watch.close()

    async def _follow_ring(self) -> None:
        """Refresh when there is an address ring, because the IPv6 prefix is not known before."""
        while not await self._pool.wait_until(lambda: self._pool.allocator.ready, deadline_s=CHECK_INTERVAL_S):
            pass
        await self.refresh()

    async def _repair_pods(self) -> None:
        """Restore pods' interfaces and routes if other programs change them."""
        watch = HostWatch.open(self._interface, "pods")
        try:
            while True:
                with suppress(WiringFailed):  # it is tried again
                    if await self.wiring.repair(self.addresses.address_of):
                        self._repairs.note("the routes to the pods of this host", by=watch.by)
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_INTERVAL_S):
                        await watch.changed()
                await asyncio.sleep(self._repairs.pause_s)
        finally:
            watch.close()

    async def perform(self, call: Call) -> Answer:
        """Answer a CNI request of the agent itself, for pods of its own. The caller closes the file descriptors."""
        return await self._plugin.perform(call)

    @property
    def failures(self) -> tuple[str, ...]:
        """Problems as sentences with remedies."""
        return (
            *self._failures,
            *self._recovery.failures,
            *self._table.failures,
            *self._repairs.findings,
            *self._docker.failures,
        )

    @property
    def stopped(self) -> Mapping[str, str]:
        """The names of stopped containers that keep their address, by ident."""
        return self._reattachment.stopped

    @property
    def exposed(self) -> PodAddress | None:
        """This host's additional address; None if it is not exposed."""
        return self.addresses.address_of(EXPOSED_IDENT)

    async def expose(self, wanted: Sequence[IPAddress]) -> PodAddress:
        """Give this host an additional address, or return the one that it has. Raises the errors of `allocate`."""
        address = await self.addresses.allocate(EXPOSED_IDENT, wanted, deadline_s=ALLOCATION_DEADLINE_S)
        await self.addresses.durable()
        await self.refresh()
        await self._table_settled()
        return address

    async def hide(self) -> PodAddress | None:
        """Release the additional address and return it. NotDurable, WiringFailed."""
        address = self.exposed
        if address is not None:
            await asyncio.to_thread(exposed_address.hide, address)
            await self.addresses.release(EXPOSED_IDENT)
            await self.refresh()
            await self._table_settled()
        return address

    async def refresh(self) -> None:
        """Update the packet filter and the exposed address."""
        with suppress(OSError):  # an interface has just disappeared: the next change calls this again
            self._bridges = await self._find_bridges(self.addresses.mesh())
        exposed, mesh = self.exposed, self.addresses.mesh()
        wanted = PodFilter(
            mesh=mesh,
            interface=self._interface,
            bridges=self._bridges,
            control_port=self._control_port,
            exposed=exposed,
            masquerade=self._masquerade,
        )
        self._table.declare(wanted.table())
        self.other_filters.declare(mesh, host=self._pool.address_of(HOST_IDENT), has_dns=self._has_dns)
        try:
            if exposed is not None:
                await asyncio.to_thread(exposed_address.expose, exposed)
            self._failures = ()
        except WiringFailed as error:
            sentence = f"this host cannot use its exposed address {exposed and exposed.ipv4}: {error.reason}"
            if sentence not in self._failures:
                log(WARNING, Event.KERNEL_FAILED, reason=sentence)
            self._failures = (sentence,)

    async def _table_settled(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await self._table.wait_applied()
