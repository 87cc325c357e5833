"""Recovers a host that has lost both its address ring file and the backup copy of that file.

A host that has been in a mesh never creates a second ring, regardless of its options. It waits indefinitely for another
host to send the existing ring. It recreates the ring only if it was the only host in the mesh, or if an operator tells
it to.

The addresses that are still in use are recovered from the kernel and from other state files, and are reserved until the
host has a ring again.
"""

import asyncio
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Network
from logging import WARNING
from math import inf
from typing import Final, Self

import msgspec

import gossip
from gossip.mesh import decode_snapshot
from gossip.record import open_body
from ipam_crdt import Allocator, Electorate, Owner, RemoteViolation
from ipam_crdt.block import Block
from ipam_crdt.wire import Statement, decode_statement
from weavemesh.agent import startup
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.state_file import StateFile
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.pods.delegated import stored_addresses
from weavemesh.containers.pods.model import WiringFailed
from weavemesh.containers.pods.wiring import list_pod_links
from weavemesh.credentials.identity import Identity
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.rtnetlink import in_thread
from weavemesh.mesh.connectivity.liveness.answered_peers import read_answered
from weavemesh.mesh.control import codes
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory import saved
from weavemesh.mesh.peers.ipv6 import ipv6_prefix
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.state import ObservedState

LISTEN_S: Final = 10.0
"""How long an agent waits for connections from other hosts before it creates a ring, if it has run before but finds no
sign that it ever joined a mesh.
"""
_LOST: Final = "its address ring is lost"


class LostRing:
    """Helps a host recover after its stored ring has been lost. It remembers the ring's ID and the addresses that are
    still in use, and decides whether the host may recreate the ring.
    """

    def __init__(
        self,
        config: AgentConfig,
        identity: Identity,
        folder: StateDirectory,
        *,
        ring_id: bytes | None,
        held: dict[str, IPv4Address],
        ula: IPv6Network | None,
        wait_s: float,
    ) -> None:
        self._config, self._identity, self._folder = config, identity, folder
        self._ring_id, self._held = ring_id, held
        self.ula = ula
        """The /96 prefix of the running pods' IPv6 addresses, or None if it is unknown."""
        self._create_at = asyncio.get_running_loop().time() + wait_s
        self._has_created = False

    @classmethod
    async def find(
        cls,
        config: AgentConfig,
        identity: Identity,
        folder: StateDirectory,
        kernel: Kernel,
        founders: Electorate | None,
    ) -> Self | None:
        """Recover the ID of the lost ring and the addresses in use from the kernel and the remaining state files.
        Return None if this host never had a ring.

        Call this only if the state directory has no ring, and before storing the epoch of this run. A stored epoch is
        taken as evidence that the agent has run before.
        """
        evidence = (state_files.EPOCH, state_files.IPV6_RANGE, state_files.WAIT_FOR_RING)
        traces = {file for file in evidence if _was_written(folder, file)}
        statement = _last_statement(config, identity, folder)
        if not traces and statement is None:
            return None
        device = None
        with suppress(UserError):
            device = await kernel.observe()
        addresses = [interface.ip for interface in device.addresses] if device else []
        if statement is None and not addresses and traces == {state_files.EPOCH}:
            # The host's first start was probably interrupted before a ring existed.
            if founders is None or founders.expected > 1:
                return None
            wait_s = LISTEN_S
        elif state_files.WAIT_FOR_RING not in traces and _was_alone(config, identity, folder, statement, device):
            wait_s = 0.0
        else:
            wait_s = inf
            folder.write(state_files.WAIT_FOR_RING, b"")
        ring_id = statement.ring_id if statement else None
        ula = next((IPv6Network((int(ip), 96), strict=False) for ip in addresses if ip.version == 6), None)
        held = await _held(config, folder, next((ip for ip in addresses if ip.version == 4), None))
        log(WARNING, Event.STATE_UNUSABLE, file=state_files.RING.path(folder.path), reason=_LOST, held=len(held))
        ula = ula or ipv6_prefix(config.ipalloc_range6, ring_id)
        return cls(config, identity, folder, ring_id=ring_id, held=held, ula=ula, wait_s=wait_s)

    def may_create(self) -> bool:
        """Return whether this host may recreate the ring, because no other host is expected to have it."""
        if self._create_at == inf and not state_files.WAIT_FOR_RING.path(self._folder.path).exists():
            self._create_at = -inf
        return asyncio.get_running_loop().time() >= self._create_at

    def allocator(self) -> Allocator:
        """Return a new allocator in which the addresses that this host and its pods still use are reserved.

        If no other host is expected to have the lost ring, the allocator creates a ring. Otherwise it waits to receive
        one.
        """
        self._has_created = self.may_create()
        founders, now = Electorate.counted(1) if self._has_created else None, asyncio.get_running_loop().time()
        return startup.open_allocator(
            self._config, self._identity, founders, None, now, ring_id=self._ring_id, held=self._held
        )

    def obstacle(self) -> Problem:
        """Return a problem that tells the user that this host is not ready because it has no ring, and what it is
        waiting for.
        """
        if self._create_at != inf:
            sentence = (
                f"there is no address ring, so it listens for other hosts for {LISTEN_S:g} s before it creates one"
            )
            return codes.NO_RING(sentence, remedy="")
        return codes.RING_LOST(
            f"{_LOST}, and no other host of its mesh has sent it yet",
            remedy="start one of them, or name one with `weavemesh connect HOST`; only if no other host has the ring "
            f"any more, remove {state_files.WAIT_FOR_RING.path(self._folder.path)}, and this host creates it again",
        )

    def end(self) -> None:
        """Remove the marker file that makes this host wait for another host to send the ring. Call this once the host
        has a ring again.
        """
        with suppress(UserError):
            self._folder.remove(state_files.WAIT_FOR_RING)

    def problems(self, pool: AddressPool) -> tuple[Problem, ...]:
        """Return a problem if this host had to recreate its lost ring and got a different IPv6 range as a result, which
        leaves existing containers with only IPv4.
        """
        idents = self._held.keys() - {HOST_IDENT, EXPOSED_IDENT}
        old = sorted(self._held[ident] for ident in idents if pool.address_of(ident) == self._held[ident])
        if not (old and self._has_created) or self._ring_id is not None or self._config.ipalloc_range6 is not None:
            return ()
        problem = codes.IPV6_RANGE_LOST(
            f"the address ring was lost and recreated with a different IPv6 range, so older {WORKLOAD}s have only IPv4",
            remedy=f"recreate the {WORKLOAD}s at {abridged(old, at_most=1)}",
        )
        return (problem,)


def was_member(folder: StateDirectory) -> bool:
    """Return whether this host has completed joining or creating a mesh.

    A stored ring does not prove that, because a new host can still refuse the mesh after it has received the ring.
    """
    return any(_was_written(folder, file) for file in (state_files.IPV6_RANGE, state_files.WAIT_FOR_RING))


def _was_written(folder: StateDirectory, file: StateFile) -> bool:
    return folder.read(file) is not None or bool(folder.lost(file))


def _last_statement(config: AgentConfig, identity: Identity, folder: StateDirectory) -> Statement | None:
    """Return the ring ID and blocks that this host last published, or None if the gossip snapshot lacks its record."""
    with suppress(UserError, gossip.GossipError, RemoteViolation):
        for record in decode_snapshot(folder.read(state_files.MESH) or b"").records:
            if record.origin == identity.name:
                return decode_statement(open_body(record).addresses, Block.of(config.ipalloc_range))
    return None


def _was_alone(
    config: AgentConfig,
    identity: Identity,
    folder: StateDirectory,
    statement: Statement | None,
    device: ObservedState | None,
) -> bool:
    """Return whether this host was certainly the only owner of addresses when it lost its ring, in which case it can
    safely recreate the ring.
    """
    if device is not None and device.peers:
        return False
    if statement is None:
        return device is not None and bool(device.addresses) and not config.targets and not read_answered(folder)
    owned = sum(block.size for block, ownership in statement.blocks if ownership.owner == Owner(identity.name))
    return owned == config.ipalloc_range.num_addresses


async def _held(config: AgentConfig, folder: StateDirectory, own: IPv4Address | None) -> dict[str, IPv4Address]:
    """Return the addresses that are in use, by ident. `own` is the host's own address.

    If two idents claim the same address, the kernel's state takes precedence over the state files.
    """
    claims = [*stored_addresses(folder.path).items()]
    # Ignore damage to the state file of pod names here. The directory service owns that file and reports the damage.
    with suppress(msgspec.DecodeError):
        entries = saved.decode(folder.read(state_files.NAMES) or b"\x80")
        claims += [(ident, entry.address) for ident, entry in entries.items() if entry.kind != "custom"]
    with suppress(OSError, WiringFailed):
        routes = await in_thread(lambda netlink: netlink.routes())
        local = (route.destination.network_address for route in routes if route.kind == "local")
        claims += [(EXPOSED_IDENT, address) for address in local if address.version == 4]
        links = await asyncio.to_thread(list_pod_links, HostKernel(), {})
        claims += [(link.ident, link.ipv4) for link in links.values() if link.ident and link.ipv4]
    if own is not None:
        claims.append((HOST_IDENT, own))
    idents = {address: ident for ident, address in claims if address in config.ipalloc_range}
    return {ident: address for ident, address in claims if idents.get(address) == ident}
