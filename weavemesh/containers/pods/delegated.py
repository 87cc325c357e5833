"""Tracks the pods of other CNI plugins, which create the interface but delegate addressing to weavemesh-ipam.

All bridges of a host have the same subnet, so the host needs a route to each pod to select the right bridge. A pod is
considered to have exited when its veth is gone. Each pod's bridge and veth are stored on disk, because the kernel
cannot report them once the veth is gone. If they were not stored, or if the pod has no veth to this host, the pod is
assumed to be running until the runtime deletes it.
"""

import asyncio
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import SealBroken, StateDirectory, read_file
from weavemesh.base.types import IPAddress, IPInterface
from weavemesh.containers.pods import delegated_links
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.delegated_links import BridgeRoute
from weavemesh.containers.pods.model import Bridge, WiringFailed
from weavemesh.containers.pods.wiring import has_ipv6
from weavemesh.linux.netlink.rtnetlink import in_thread

VETH_DEADLINE_S: Final = 30.0
"""How long to wait for a third-party CNI plugin to create a pod's interface after weavemesh has allocated its address.
The agent holds the pod's network namespace open while it waits.
"""


class _Pod(Struct, frozen=True):
    addresses: tuple[bytes, ...]
    """The pod's addresses in packed form, IPv4 first."""
    gateway_link: str | None
    """Name of the host's interface on the pod's bridge, or None if the pod is not on a bridge."""
    veth: str | None = None
    """Name of the host end of the pod's veth pair, or None if no veth has been found."""


class _Stored(Struct, frozen=True):
    pods: dict[str, _Pod] = {}
    gateways: frozenset[bytes] = frozenset()


class _PendingVeth(Struct, frozen=True):
    """An interface that another plugin is about to create."""

    netns_fd: int
    ifname: str
    deadline: float


def stored_gateways(state_dir: Path) -> frozenset[bytes]:
    """Return the packed addresses that pods of third-party CNI plugins were given as their next hop. Those plugins
    assign these addresses to this host's interfaces.
    """
    return _load(state_dir).gateways


def stored_addresses(state_dir: Path) -> dict[str, IPv4Address]:
    """Return the stored IPv4 address of each pod that a third-party CNI plugin attached to the mesh, by ident."""
    return {ident: IPv4Address(pod.addresses[0]) for ident, pod in _load(state_dir).pods.items()}


class DelegatedPods:
    """Maintains the routes and the stored state of the pods that other CNI plugins have attached on this host."""

    def __init__(self, addresses: PodAddresses, folder: StateDirectory) -> None:
        self._addresses = addresses
        self._folder = folder
        # This read only serves to make `StateDirectory` repair any damage to the file that lists the pods.
        folder.read(state_files.DELEGATED)
        self._stored = _load(folder.path)
        self._pods = dict(self._stored.pods)
        self._gateways = self._stored.gateways
        self._routed = self._routes()
        self._pending: dict[str, _PendingVeth] = {}
        self._lock = asyncio.Lock()

    async def add(
        self,
        ident: str,
        *,
        addresses: Sequence[IPInterface],
        gateways: Mapping[int, IPAddress],
        bridge: Bridge | None,
        netns_fd: int | None,
        ifname: str,
    ) -> list[IPInterface]:
        """Record a pod that a third-party CNI plugin is attaching, and set up the host's bridge and routes for it.

        Return the addresses that the pod can use, each with the prefix length of the bridge's subnet. Raises UserError
        if the bridge configuration cannot work, and WiringFailed if the kernel rejects a change.
        """
        async with self._lock:
            usable = [
                await self._with_subnet(address, gateways[address.version], bridge)
                for address in addresses
                if address.version == 4 or has_ipv6()
            ]
            packed = tuple(address.packed for address in usable)
            self._pods[ident] = _Pod(packed, bridge.gateway_link if bridge else None)
            self._gateways |= {gateway.packed for gateway in gateways.values()}
            self._drop_pending(ident)
            if netns_fd is not None:
                deadline = asyncio.get_running_loop().time() + VETH_DEADLINE_S
                self._pending[ident] = _PendingVeth(os.dup(netns_fd), ifname, deadline)
        await self.refresh()
        return usable

    async def refresh(self) -> None:
        """Drop the pods whose address was released, look for newly created veths, and update the routes.

        Raises WiringFailed if the kernel rejects a route.
        """
        async with self._lock:
            self._pods = {ident: pod for ident, pod in self._pods.items() if self._has_address(ident, pod)}
            for ident in list(self._pending):
                await self._find_veth(ident)
            if (wanted := self._routes()) or self._routed:
                self._routed |= wanted
                try:
                    await in_thread(partial(delegated_links.set_routes, wanted=wanted, outdated=self._routed - wanted))
                    names, mesh = {name for _, name in self._routed}, self._addresses.mesh()
                    await in_thread(partial(delegated_links.remove_range_routes, names=names, mesh=mesh))
                except OSError as error:
                    raise WiringFailed(f"cannot {error}") from error
                self._routed = wanted
            if (stored := _Stored(dict(self._pods), self._gateways)) != self._stored:
                # A failed write can be ignored: the status reports a full disk, and the next call retries.
                content = state_files.DELEGATED.encode(stored)
                with suppress(UserError):
                    await asyncio.to_thread(self._folder.write, state_files.DELEGATED, content)
                    self._stored = stored

    def without_veth(self) -> list[str]:
        """Return the idents of the pods whose veth no longer exists."""
        names = {name for _, name in socket.if_nameindex()} if self._pods else set()
        return [ident for ident, pod in self._pods.items() if pod.veth is not None and pod.veth not in names]

    async def has_ended(self, ident: str) -> bool:
        """Return whether it is certain that no container uses the address of `ident` any longer."""
        if ident in self.without_veth() and self._has_address(ident, pod := self._pods[ident]):
            # Check that no container has the address. A missing veth is not proof, because it may have been renamed.
            with suppress(OSError):
                return not await in_thread(partial(delegated_links.is_in_use, address=IPv4Address(pod.addresses[0])))
        return False

    async def _with_subnet(self, address: IPInterface, gateway: IPAddress, bridge: Bridge | None) -> IPInterface:
        (mesh_range,) = (network for network in self._addresses.mesh() if network.version == address.version)
        if bridge is None:
            return address
        try:
            return await in_thread(
                partial(
                    delegated_links.prepare_bridge,
                    bridge=bridge,
                    address=address,
                    gateway=gateway,
                    mesh_range=mesh_range,
                )
            )
        except OSError as error:
            raise WiringFailed(f"cannot {error}") from error

    def _has_address(self, ident: str, pod: _Pod) -> bool:
        held = self._addresses.address_of(ident)
        return held is not None and held.ipv4.packed == pod.addresses[0]

    def _routes(self) -> set[BridgeRoute]:
        return {
            (ip_address(packed), pod.gateway_link)
            for pod in self._pods.values()
            if pod.gateway_link is not None
            for packed in pod.addresses
        }

    async def _find_veth(self, ident: str) -> None:
        pending = self._pending[ident]
        if ident in self._pods:
            # Searching for the pod's veth fails if the runtime's CNI_NETNS is not a network namespace. Our IPAM plugin
            # accepts such requests, so ignore the error.
            with suppress(OSError):
                find = partial(delegated_links.host_end, netns_fd=pending.netns_fd, ifname=pending.ifname)
                veth = await in_thread(find)
                if veth is None and asyncio.get_running_loop().time() < pending.deadline:
                    return
                self._pods[ident] = replace(self._pods[ident], veth=veth)
        self._drop_pending(ident)

    def _drop_pending(self, ident: str) -> None:
        if pending := self._pending.pop(ident, None):
            os.close(pending.netns_fd)


def _load(state_dir: Path) -> _Stored:
    """Read the file that lists the pods of third-party CNI plugins and their next-hop addresses.

    A damaged file is treated as empty, which is safe because the agent never frees the address of an unlisted pod on
    its own. Raises NewerState if a newer release wrote the file.
    """
    try:
        content = read_file(state_dir, state_files.DELEGATED)
    except SealBroken:
        return _Stored()
    if not content:
        return _Stored()
    with state_files.DELEGATED.refusing_newer_format(state_dir):
        return state_files.DELEGATED.decode(content, _Stored)
