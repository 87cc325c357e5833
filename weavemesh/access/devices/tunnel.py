"""Maintains the WireGuard interface through which laptops and phones (devices) connect to this host.

The interface exists, and its port is open, only while the host has devices. A device is added as a WireGuard peer only
after its address, name and firewall rules are in place. Removal happens in the reverse order. An expired device
keeps only its address.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_network
from math import inf
from typing import Final

from weavemesh.access.devices import codes
from weavemesh.access.devices.firewall import DeviceFirewall
from weavemesh.access.devices.interface import DeviceInterface
from weavemesh.access.devices.requests import MTU, PORT
from weavemesh.access.devices.saved import Device, Saved
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import remedy_here
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import DEVICE_IDENT, PublicKey
from weavemesh.containers.pods.model import PodAddress
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.codes import TUNNEL_DEVICE_FAILED
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.host import Host
from weavemesh.mesh.tunnel.state import DesiredState, Route, WireGuardPeer
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.enforce.gate import Gate, GatedDevice

RESYNC_S: Final = 120.0
"""Interval between full resyncs of the interface, because the kernel does not report changes to WireGuard peers."""
CLAIM_TIMEOUT_S: Final = 3.0


class DeviceTunnel:
    """Keeps a WireGuard interface, addresses and firewall rules in sync with the stored list of laptops and phones that
    may connect through this host.
    """

    def __init__(
        self, host: Host, *, interface: DeviceInterface, saved: Saved, pods: PodService, enforcer: Enforcer, gate: Gate
    ) -> None:
        self._host, self._pods, self._addresses, self._enforcer = host, pods, pods.addresses, enforcer
        self.saved = saved
        self._firewall = DeviceFirewall(host, enforcer=enforcer, gate=gate)
        self._interface = interface
        self._admitted: dict[str, Device] = {}
        self._blocked: dict[str, Problem] = {}
        self._own_address = host.peers.own_address
        self._reconciler = Reconciler(self._reconcile)
        self._reconciler.wake()
        # After a crash, the directory's file can have labels that were since taken away.
        for full_name, device in saved.devices.items():
            if (entry := host.directory.own(DEVICE_IDENT + full_name)) and entry.address == device.address:
                self._publish(full_name, device)
        host.peers.watch(self._on_peers_changed)
        enforcer.failure_changed.watch(self._reconciler.wake)

    def _on_peers_changed(self) -> None:
        # The routes to the devices name this host's address, which it drops when its lease ends.
        before, self._own_address = self._own_address, self._host.peers.own_address
        if before != self._own_address or any(map(self._has_lost_address, self._admitted.values())):
            self._reconciler.wake()

    def _has_lost_address(self, device: Device) -> bool:
        """Return whether another host now owns the device's address.

        That happens if this host was removed from the mesh, or was unreachable for too long.
        """
        return self._host.directory.owner(device.address) not in (None, self._host.identity.name)

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that prevent devices from connecting."""
        return (*self._reconciler.problems, *self._firewall.problems, *self._blocked.values())

    async def run(self) -> None:
        """Maintain the WireGuard interface for laptops and phones until cancelled. Cancellation leaves the interface in
        place, so they stay connected.
        """
        await self._host.pool.wait_until(lambda: self._addresses.host() is not None, deadline_s=inf)
        await supervision.supervise(self._reconciler.run, self._firewall.run, self._watch_interface)

    async def close(self) -> None:
        """Close the netlink sockets."""
        await self._firewall.close()
        await self._interface.close()

    def wake(self) -> None:
        """Begin to configure the kernel for the devices that may connect now."""
        self._reconciler.wake()

    async def apply(self, full_name: str = "") -> None:
        """Wait until the kernel is configured for the current list of laptops and phones.

        Raises UserError if the kernel cannot be configured, or if the address or the policy rules cannot be set up for
        the laptop or phone named `full_name`.
        """
        self._reconciler.wake()
        for problem in (*await self._reconciler.wait_attempted(), self._blocked.get(full_name)):
            if problem is not None:
                raise UserError.of(problem)

    async def peers(self) -> Mapping[PublicKey, ObservedPeer]:
        """Return the WireGuard peers by public key. Raises UserError if the interface cannot be read."""
        return {peer.public_key: peer for peer in await self._interface.peers()}

    async def release_removed(self) -> None:
        """Delete the conntrack entries of removed devices and release their addresses. Call this after `apply`."""
        for ident in self._addresses.idents():
            is_gone = ident.startswith(DEVICE_IDENT) and ident.removeprefix(DEVICE_IDENT) not in self.saved.devices
            if is_gone and (address := self._addresses.address_of(ident)):
                await asyncio.to_thread(_delete_connections, self._host.kernel, address)
                # Ignore a failure to write the freed address to disk. The address is released again when the agent next
                # starts.
                with suppress(NotDurable):
                    await self._addresses.release(ident)

    async def _watch_interface(self) -> None:
        await self._reconciler.passes.wait_until(lambda: self._interface.is_open)
        await self._interface.follow(self._reconciler.wake)

    async def _reconcile(self) -> Iterable[Problem]:
        devices, now = self.saved.devices, time.time()
        expired = {full_name for full_name, device in devices.items() if device.is_expired(now)}
        self._reconciler.resync_s = RESYNC_S if devices else None
        self._pods.other_filters.declare_devices(PORT if devices else None)
        self._admitted = {
            full_name: device
            for full_name, device in self._admitted.items()
            if devices.get(full_name) is device and not self._has_lost_address(device)
            if full_name not in expired and DEVICE_IDENT + full_name not in self._enforcer.unprotected
        }
        self._blocked = {}
        await asyncio.gather(
            *(self._admit(full_name, devices[full_name]) for full_name in devices.keys() - self._admitted - expired),
            *(self._keep_address(full_name, devices[full_name]) for full_name in expired),
        )
        problems = await self._configure(devices)
        # Policies select a device by its entry, so the entry must outlast the WireGuard peer.
        for full_name in expired:
            self._host.directory.withdraw(DEVICE_IDENT + full_name)
        return problems

    async def _configure(self, devices: Mapping[str, Device]) -> Iterable[Problem]:
        try:
            if not devices:
                await self._interface.remove()
                return await self._firewall.apply(is_enabled=False, expiries={}, gated={})
            with_internet = [device.address for device in self.saved.devices.values() if device.has_internet]
            if with_internet and not self._host.config.masquerade:
                sentence = "devices with --internet cannot reach it, because this host no longer masquerades"
                remedy = remedy_here(
                    on_a_host="run `weavemesh set --unset no-masquerade`, then `weavemesh stop` and `weavemesh up`; or "
                    "add them again without --internet",
                    on_a_node="remove WEAVEMESH_NO_MASQUERADE from the DaemonSet, or add them again without --internet",
                )
                with_internet, self._blocked["--internet"] = [], codes.DEVICE_BLOCKED(sentence, remedy=remedy)
            held = {
                full_name: device
                for full_name, device in devices.items()
                if self._host.pool.address_of(DEVICE_IDENT + full_name) == device.address
            }
            expiries = {device.address: device.expiry for device in held.values() if device.expiry}
            gated = {
                full_name: GatedDevice(tuple(self._addresses.with_ipv6(device.address).all()))
                for full_name, device in held.items()
            }
            if problems := await self._firewall.apply(
                is_enabled=True, with_internet=with_internet, expiries=expiries, gated=gated
            ):
                await self._interface.remove()
                return problems
            await self._pods.update_filter()
            return await self._interface.apply(self._plan())
        except FAILURES as error:
            return (problem_of(TUNNEL_DEVICE_FAILED, f"configuring {DEVICES_INTERFACE}", error),)

    async def _claim(self, full_name: str, device: Device) -> None:
        ident = DEVICE_IDENT + full_name
        if self._has_lost_address(device):
            self._addresses.forget(ident)
        if self._host.pool.address_of(ident) != device.address:
            await self._addresses.allocate(ident, (device.address,), deadline_s=CLAIM_TIMEOUT_S)

    async def _keep_address(self, full_name: str, device: Device) -> None:
        if self._has_lost_address(device):
            self._addresses.forget(DEVICE_IDENT + full_name)
            return
        # A failure matters only when the device is renewed, and is reported then.
        with suppress(AllocationRefused, UserError):
            await self._claim(full_name, device)

    def _publish(self, full_name: str, device: Device) -> None:
        ident, (namespace, _, name) = DEVICE_IDENT + full_name, full_name.rpartition("/")
        labels = device.published_labels(has_internet=device.has_internet and self._host.config.masquerade)
        self._host.directory.put(ident, Entry(device.address, name, "container", namespace, labels))
        self._host.directory.set_has_ipv6(ident, has_ipv6=device.has_ipv6)

    async def _admit(self, full_name: str, device: Device) -> None:
        try:
            await self._claim(full_name, device)
            self._publish(full_name, device)
            await self._enforcer.wait_for_pod(DEVICE_IDENT + full_name)
        except (AllocationRefused, UserError) as error:
            sentence = f"the device {full_name} cannot connect: {error.problem.sentence}"
            again = f"remove it with `weavemesh device remove {full_name}`, add it again, and give it the new file"
            remedy = again if self._has_lost_address(device) else error.problem.remedy
            self._blocked[full_name] = codes.DEVICE_BLOCKED(sentence, remedy=remedy, subject=full_name)
            self._reconciler.resync_s = CLAIM_TIMEOUT_S
        else:
            self._admitted[full_name] = device

    def _plan(self) -> DesiredState:
        sources = {address.version: address for address in own.all()} if (own := self._addresses.host()) else {}
        peers = tuple(
            WireGuardPeer(
                device.public_key,
                device.preshared_key,
                None,
                tuple(map(ip_network, self._addresses.with_ipv6(device.address).all())),
            )
            for device in self._admitted.values()
            if not self._host.peers.is_expired
        )
        networks = (network for peer in peers for network in peer.allowed_ips)
        routes = tuple(Route(network, "device", sources.get(network.version)) for network in networks)
        return DesiredState(DEVICES_INTERFACE, MTU, self.saved.host_key, PORT, (), peers, routes)


def _delete_connections(kernel: HostKernel, address: PodAddress) -> None:
    """Delete an address's conntrack entries, so that the next pod or device with this address does not inherit them.

    Errors are ignored, because some kernels cannot delete entries.
    """
    packed = {ip.packed for ip in address.all()}
    with suppress(OSError):
        kernel.delete_connections(lambda connection: connection.client in packed or connection.server in packed)
