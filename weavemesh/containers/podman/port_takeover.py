"""Takes over the ports that release 0.7.0 published for Podman with the CNI plugin `portmap`, and removes their rules.

Nothing else would remove the rules, so they would lead to the next user of their address. A CNI runtime's network may
have the same name, so the rules of its containers stay.

While 0.7.0 is adjacent, such rules may be in iptables. Then delete this module, its service in the agent, and
tests/released/test_podman_ports.py.
"""

import asyncio
import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress

from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.description.facts import port_ranges
from weavemesh.containers.podman.installation import PLUGINS
from weavemesh.containers.pods import portmap_rules
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import host_ifname
from weavemesh.containers.pods.portmap_rules import Rules
from weavemesh.containers.pods.published_ports import PublishedPorts
from weavemesh.linux import codes
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.sysctl import PROC_SYS
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import PublishedPort


def published(rules: Iterable[Rules]) -> tuple[PublishedPort, ...]:
    """Return one container's ports. `portmap` has added IPv6 to those for which `podman ps` shows only 0.0.0.0."""
    ports = {port for each in rules for port, _ in each.ports}
    added = {
        PublishedPort(port.protocol, "::", port.host_port, port.port)
        for port in ports
        if port.host_address == "0.0.0.0"
    }
    return port_ranges(ports - added)


class PortTakeover(Service):
    """Runs once, at the agent's start, on a host with Podman."""

    def __init__(self, *, kernel: HostKernel, addresses: PodAddresses, ports: PublishedPorts, is_node: bool) -> None:
        self._kernel, self._addresses, self._ports, self._is_node = kernel, addresses, ports, is_node
        self._reconciler = Reconciler(self._attempt)

    async def run(self) -> None:
        self._reconciler.wake()
        await self._reconciler.run()

    async def serving(self) -> None:
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def problems(self) -> Iterable[Problem]:
        return self._reconciler.problems

    async def _attempt(self) -> Iterable[Problem]:
        try:
            if not self._is_node and shutil.which("podman"):
                await self._take_over()
        except FAILURES as error:
            return (problem_of(codes.FIREWALL_UNREADABLE, "removing the old rules of Podman's ports", error),)
        return ()

    async def _take_over(self) -> None:
        found = await asyncio.to_thread(portmap_rules.read, self._kernel)
        idents = {ident.split("/")[1]: ident for ident in self._addresses.idents() if "/" in ident}
        ours = {container_id: ident for container_id, ident in idents.items() if self._is_of_netavark(ident)}
        for container_id, ident in ours.items():
            if ports := published(rules for rules in found if rules.container_id == container_id):
                self._adopt(ident, ports, container_id=container_id)
            # `portmap` has opened the host's loopback to the container, unless that has ended.
            with suppress(FileNotFoundError):
                (PROC_SYS / f"net/ipv4/conf/{host_ifname(ident)}/route_localnet").write_text("0")
        ended = [rules for rules in found if rules.container_id not in idents]
        await asyncio.to_thread(_remove_with_connections, ended)
        if adopted := [rules for rules in found if rules.container_id in ours]:
            await self._ports.wait_attempted()
            # Without the old rules, only the state file has the ports. It is written again if the disk is full.
            with suppress(NotDurable):
                await self._addresses.durable()
            await asyncio.to_thread(portmap_rules.remove, adopted)

    def _is_of_netavark(self, ident: str) -> bool:
        """Podman 4 has no netavark plugin. It runs `portmap` by itself, as a CNI runtime."""
        entry = self._addresses.entry_of(ident)
        is_podman = entry is not None and entry.description is not None and entry.description.program == "podman"
        return is_podman and (PLUGINS / NAME).exists()

    def _adopt(self, ident: str, ports: tuple[PublishedPort, ...], *, container_id: str) -> None:
        """Keep the ports that an earlier attempt has found, because it may have removed some of their rules."""
        entry = self._addresses.entry_of(ident)
        if entry is not None and entry.description is not None and not entry.description.published:
            self._addresses.publish_ports(ident, ports, container_id=container_id)


def _remove_with_connections(found: Sequence[Rules]) -> None:
    portmap_rules.remove(found)
    targets = {(port.host_port, address) for rules in found for port, address in rules.ports}
    if targets and not conntrack.is_unsupported():
        conntrack.delete(lambda flow: flow.is_diverted and (flow.target_port, flow.server) in targets)
