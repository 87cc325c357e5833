"""Keeps the nftables table that confines devices up to date. `weavemesh.access.devices.rules` builds its chains."""

import asyncio
from collections.abc import Collection, Mapping
from ipaddress import IPv4Address
from typing import Final

from gossip import PeerName
from weavemesh.access.devices.expiry import Expiry
from weavemesh.access.devices.expiry_rules import with_expiries
from weavemesh.access.devices.rules import DeviceFilter
from weavemesh.access.devices.to_hosts import ToHosts
from weavemesh.base import supervision
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import HOST_IDENT
from weavemesh.linux import claims
from weavemesh.linux.codes import TUNNEL_DEVICE_FAILED
from weavemesh.linux.failures import problem_of
from weavemesh.linux.internet import non_public_networks
from weavemesh.linux.nftables import kernel_features
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.elements import Group, address_of, element, group_of
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import Entry, UsersChange
from weavemesh.mesh.host import Host
from weavemesh.policy.enforce.compiler import Family
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.enforce.gate import Gate, GatedDevice, gate_chains, gate_maps

INTERVAL_S: Final = 0.05
_CONTAINERS, _HOSTS = 0, 1
"""The IDs of the table's sets."""


class DeviceFirewall:
    """Maintains the firewall rules for devices, the laptops and phones that connect through this host with WireGuard.

    The rules follow the containers of all hosts, and exist only while this host has devices. Whenever they are missing,
    as after a flush, the gate drops all that the devices send.
    """

    def __init__(self, host: Host, *, enforcer: Enforcer, gate: Gate) -> None:
        self._host, self._is_enabled = host, False
        self._gate = gate
        self._gated: Mapping[str, GatedDevice] = {}
        self._enforcer, self._to_hosts = enforcer, ToHosts(host.directory)
        self._addresses: dict[PeerName, Group] = {}
        """Maps each peer to the addresses of its containers and the addresses of the host itself. This is a cache of
        the directory.
        """
        self._with_internet: Collection[IPv4Address] = ()
        self._expiries: Mapping[IPv4Address, Expiry] = {}
        self._internet_changed = Notifier[()]("a change of the devices")
        self._guard = NftTableGuard(claims.DEVICES, kernel=host.kernel)
        enforcer.other_tables.append(self._guard)
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        host.directory.users_changed.watch(self._on_users_changed)
        host.peers.routes.changed.watch(self._wake)
        host.directory.clusters.changed.watch(lambda _: self._wake())
        enforcer.policies_changed.watch(self._wake)

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that prevent the nftables table or the gate from being installed."""
        return *self._table_problems(), *self._gate.problems

    def _table_problems(self) -> tuple[Problem, ...]:
        return self._reconciler.problems or self._guard.problems

    async def run(self) -> None:
        """Maintain the nftables table until cancelled. The table remains in the kernel afterwards."""
        await supervision.supervise(self._reconciler.run, self._guard.run, self._gate.run, self._watch_links)

    async def close(self) -> None:
        await self._gate.close()

    async def _watch_links(self) -> None:
        """Update the firewall for laptops and phones whenever the host's routing table changes, provided that one of
        them has internet access through this host.

        Internet access must exclude the host's LAN even if the LAN has a public prefix. That prefix can change, for
        example when the router reconnects.
        """
        await self._internet_changed.wait_until(lambda: self._with_internet)
        await self._host.viewer.follow(self._on_host_changed, networks=tuple)

    def _on_host_changed(self) -> None:
        if self._with_internet:
            self._wake()

    async def apply(
        self,
        *,
        is_enabled: bool,
        with_internet: Collection[IPv4Address] = (),
        expiries: Mapping[IPv4Address, Expiry],
        gated: Mapping[str, GatedDevice],
    ) -> tuple[Problem, ...]:
        """Install or remove the nftables table and the gate. Return the problems if the table fails."""
        await self._gate.release(gated)
        self._is_enabled, self._with_internet, self._gated = is_enabled, with_internet, gated
        self._expiries = expiries if kernel_features.tells_time() else {}
        self._internet_changed.notify()
        self._reconciler.wake()
        if await self._reconciler.wait_attempted() or not await self._guard.wait_attempted():
            return self._table_problems()
        await self._gate.hold(gated)
        return ()

    def _on_users_changed(self, peer: PeerName, change: UsersChange | None) -> None:
        before = self._addresses.pop(peer, None)
        if before is not None and change is not None:
            removed = {int(user.address) for user in change.removed}
            kept = [packed for packed in before if address_of(packed) not in removed]
            self._addresses[peer] = group_of([*kept, *_elements(change.added)])
        self._wake()

    def _wake(self) -> None:
        if self._is_enabled:
            self._reconciler.wake()

    async def _reconcile(self) -> tuple[Problem, ...]:
        directory, address = self._host.directory, self._host.pool.address_of(HOST_IDENT)
        if not self._is_enabled:
            self._guard.declare(None)
            return ()
        groups = {}
        for peer in directory.hosts():
            if (known := self._addresses.get(peer)) is None:
                known = self._addresses[peer] = group_of(_elements(directory.users(peer)))
                await asyncio.sleep(0)
            groups[peer] = known
        sets = tuple(
            nft.Set(f"{name}{mesh.version}", (nft.ADDRESS_TYPES[mesh.version],), number, mesh[0].packed[:-4])
            for name, number in (("containers", _CONTAINERS), ("hosts", _HOSTS))
            for mesh in self._host.pool.networks()
        )
        problems: tuple[Problem, ...] = ()
        try:
            non_public = await self._host.viewer.ask(non_public_networks, routes=()) if self._with_internet else None
        except OSError as error:
            non_public, problems = None, (problem_of(TUNNEL_DEVICE_FAILED, "listing this host's networks", error),)
        families = tuple(map(Family, self._host.pool.networks()))
        to_hosts, protected = self._to_hosts.build(self._enforcer.policies, families)
        chains = DeviceFilter(
            mesh=self._host.pool.networks(),
            tunnel=self._host.config.interface,
            address=address,
            is_node=self._host.config.node is not None,
            routes=tuple(self._host.peers.routes),
            with_internet=self._with_internet,
            non_public=non_public,
            to_hosts=to_hosts if to_hosts.rules else None,
            logs_denials=self._enforcer.has_log and bool(self._enforcer.policies.for_hosts),
        ).chains()
        chains += tuple(gate_chains(claims.DEVICE_GATE, claims.DEVICE_GATE_MARK))
        marked = gate_maps([address for device in self._gated.values() for address in device.addresses])
        table = nft.Table(claims.DEVICES.name, chains, (*protected, *marked), sets=sets, groups=groups)
        self._guard.declare(with_expiries(table, self._expiries, mesh=self._host.pool.networks()))
        return problems


def _elements(users: Collection[Entry]) -> list[int]:
    """Return the set elements for these hosts and containers. An address that is both counts as a container's."""
    containers = {int(user.address) for user in users if user.kind != "host"}
    addresses = {int(user.address) for user in users}
    return [element(_CONTAINERS if address in containers else _HOSTS, address) for address in addresses]
