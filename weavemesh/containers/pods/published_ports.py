"""Keeps the table of published ports in step with the descriptions of this host's containers.

A description is stored with its container's address and ends with it, so the ports do too.
"""

import asyncio
import shutil
import socket
from collections.abc import Iterable, Iterator, Set
from functools import partial
from ipaddress import ip_address
from logging import WARNING
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import write_private
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.supervision import Loop
from weavemesh.base.types import IPAddress
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress, WiredPod, WiringFailed
from weavemesh.containers.pods.port_table import Forwarding, Ports, Publisher
from weavemesh.linux import claims, ipvs
from weavemesh.linux.failures import describe_failure
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.nftables import kernel_features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.service import Directory

_REMOVALS: Final = "published"
"""The directory with each container's `Ports.removal`. The CNI executable sends that for a DEL while no agent runs."""


class PublishedPorts(Service):
    """Forwards the published ports that no engine forwards. They keep working when the service stops."""

    def __init__(
        self,
        run_dir: Path,
        *,
        kernel: HostKernel,
        viewer: HostViewer,
        pool: AddressPool,
        addresses: PodAddresses,
        directory: Directory,
    ) -> None:
        self._removals = run_dir / _REMOVALS
        self._kernel, self._addresses, self._directory = kernel, addresses, directory
        self._table = NftTableGuard(claims.PORTS, kernel=kernel)
        self._viewer, self._services = viewer, Reconciler(self._read_services, interval_s=1.0)
        self._spared: frozenset[IPAddress] = frozenset()
        self._ports = Ports()
        self._ended: set[Forwarding] = set()
        """The elements that have left the maps, but may still have conntrack entries."""
        self._has_new_ports = False
        """True if a client that keeps its source port may have begun to send before its port was in a map."""
        self._follow_up = Reconciler(self._after_change)
        self._follow_up.wake()
        self._table.declare(None)
        self._declare()
        directory.own_changed.watch(self._declare)
        pool.changed.watch(self._declare)
        self._table.replaced.watch(lambda: self._note_added(self._ports.forwardings.items()))

    async def run(self) -> None:
        loops: list[Loop] = [self._table.run, self._follow_up.run]
        if self._directory.is_node:
            await self._read_services()
            loops += self._services.run, partial(self._viewer.follow_addresses, self._services.wake)
        await supervision.supervise(*loops)

    async def _read_services(self) -> None:
        """Keep a host port from taking the same port of each Service whose address kube-proxy has given to the node."""
        index = self._kernel.index_of(ipvs.INTERFACE)
        entries = await asyncio.to_thread(self._kernel.addresses) if index > 0 else ()
        elsewhere = {entry.packed for entry in entries if entry.index != index}
        self._spared = frozenset(ip_address(entry.packed) for entry in entries if entry.packed not in elsewhere)
        self._declare()

    async def problems(self) -> Iterable[Problem]:
        effect = "published ports do not work"
        return [replace(problem, sentence=f"{effect}: {problem.sentence}") for problem in self._table.problems]

    async def finish_pod(self, spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Wait until the kernel has a new pod's ports, and none of its address's former user. Raises WiringFailed."""
        if not await self._table.wait_attempted() and spec.ident in dict(self._publishers()):
            raise WiringFailed(f"its ports cannot be published: {self._table.problems[0]}")

    async def wait_attempted(self) -> None:
        """Wait until the kernel has accepted or refused the present ports."""
        await self._table.wait_attempted()

    def _publishers(self) -> Iterator[tuple[str, Publisher]]:
        for ident, entry in self._directory.pods().items():
            description = entry.description
            if description is None or not description.published or description.engine_forwards_ports:
                continue
            if (address := self._addresses.address_of(ident)) and self._addresses.is_usable(ident):
                configured = address if entry.has_ipv6 else PodAddress(address.ipv4, None)
                yield ident, Publisher(description.id, configured, description.published)

    def _declare(self) -> None:
        publishers = tuple(publisher for _, publisher in self._publishers())
        ports = Ports(self._addresses.host(), publishers, self._spared) if publishers else Ports()
        if ports != self._ports:
            before, self._ports = self._ports.forwardings.items(), ports
            self._table.declare(ports.table())
            self._ended |= before - ports.forwardings.items()
            self._note_added(ports.forwardings.items() - before)

    def _note_added(self, added: Iterable[Forwarding]) -> None:
        self._has_new_ports |= any(protocol != socket.IPPROTO_TCP for (_, protocol, _), _ in added)
        self._follow_up.wake()

    async def _after_change(self) -> None:
        """Do what a container's start need not wait for."""
        ports, ended, has_new_ports = self._ports, self._ended, self._has_new_ports
        self._ended, self._has_new_ports = set(), False
        await self._table.wait_applied()
        try:
            if (ended or has_new_ports) and kernel_features.has(kernel_features.CT_NETLINK):
                await asyncio.to_thread(self._delete_stale, ports, ended)
            if ports.publishers or self._removals.exists():
                await asyncio.to_thread(self._save_removals, ports)
        except (OSError, UserError) as error:
            log(WARNING, Event.KERNEL_FAILED, reason=describe_failure("following a change of published ports", error))

    def _delete_stale(self, ports: Ports, ended: Set[Forwarding]) -> None:
        """Delete the conntrack entries that would keep a client from a port's new container, or at its old one."""
        own = {entry.packed for entry in self._kernel.addresses()} - {address.packed for address in ports.spared}
        self._kernel.delete_connections(partial(ports.is_stale, ended=ended, own=own))

    def _save_removals(self, ports: Ports) -> None:
        remove_files(self._removals.parent)
        for publisher in ports.publishers:
            self._removals.mkdir(mode=0o700, exist_ok=True)
            write_private(self._removals / publisher.container_id, ports.removal(publisher), overwrite=True)


def remove_files(run_dir: Path) -> None:
    """Remove the files that the service keeps in the run directory."""
    shutil.rmtree(run_dir / _REMOVALS, ignore_errors=True)
