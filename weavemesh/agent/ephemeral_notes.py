"""Tells the operator of an ephemeral host when its lease runs out, and what it has lost while it was away."""

import asyncio
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network
from logging import INFO, WARNING

from ipam_crdt import Owner
from weavemesh.base.formatting import abridged, duration
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import DEVICE_IDENT, EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.cni import manual_attachment
from weavemesh.containers.pods.display_names import display_name_of
from weavemesh.mesh.control.codes import ADDRESS_RECLAIMED
from weavemesh.mesh.host import Host

NAMED_MAX = 8
"""Maximum number of blocks or containers that a message lists."""


class EphemeralNotes(Service):
    """Adds the notes and the lost addresses of an ephemeral host to its status. It is idle on a permanent host."""

    def __init__(self, host: Host) -> None:
        self._config, self._pool, self._directory = host.config, host.pool, host.directory
        self._owner = Owner(host.identity.name)
        self._blocks_at_expiry: tuple[IPv4Network, ...] | None = None
        """The blocks that this host owned when its lease expired, or None while it has a lease."""
        self._lost_blocks: tuple[IPv4Network, ...] = ()
        """The blocks that other hosts took over during the latest absence in which this host lost any."""

    async def open(self) -> None:
        if self._config.is_ephemeral:
            self._follow_lease()
            self._pool.changed.watch(self._follow_lease)

    def status_lines(self) -> Iterator[tuple[str, str]]:
        if not self._config.is_ephemeral:
            return
        allocator = self._pool.allocator
        lease = duration(self._config.lease_s)
        yield "Ephemeral", f"this host is removed once it has been silent for {lease}"
        if allocator.expires_at is not None:
            left = duration(max(0.0, allocator.expires_at - asyncio.get_running_loop().time()))
            yield "Note", f"this host reaches no permanent host; unless it does, it stops using its addresses in {left}"
        if self._lost_blocks:
            missing = self._not_owned(self._lost_blocks)
            blocks = abridged(missing or self._lost_blocks, at_most=NAMED_MAX)
            outcome = "it has rejoined" if missing else "it has since got them back"
            yield "Note", f"this host was away for longer than its lease, and lost the addresses {blocks}; {outcome}"
        if allocator.is_expired and (holders := self._holders(allocator.unusable() - {HOST_IDENT, EXPOSED_IDENT})):
            yield "Note", f"disconnected from the mesh: {holders}"

    async def problems(self) -> Iterable[Problem]:
        """Return one problem for all that has lost its address, except the host and the devices, which ask again."""
        allocator = self._pool.allocator
        lost = {ident for ident in allocator.unusable() - {HOST_IDENT} if not ident.startswith(DEVICE_IDENT)}
        if allocator.is_expired or not lost:
            return ()
        sentence = f"disconnected, because this host has lost addresses while it was away: {self._holders(lost)}"
        return (ADDRESS_RECLAIMED(sentence, remedy=", and ".join(sorted(set(map(self._remedy, lost)), reverse=True))),)

    def _remedy(self, ident: str) -> str:
        if ident == EXPOSED_IDENT:
            return "run `weavemesh expose` again"
        if display_name_of(ident, self._directory.own(ident)) == ident:
            return "repeat `weavemesh ipam allocate` for each reserved address"
        if ident.partition("/")[0] in manual_attachment.NETWORKS:
            return "repeat `weavemesh attach` for the containers that it has connected"
        return "restart these containers, or recreate those with a fixed address that is now taken"

    def _holders(self, idents: Iterable[str]) -> str:
        """List the containers, devices and others that have these idents, each with its address."""
        names = {ident: display_name_of(ident, self._directory.own(ident)) for ident in idents}
        if EXPOSED_IDENT in names:
            names[EXPOSED_IDENT] = "the exposed address"
        listed = sorted(f"{name} ({self._pool.address_of(ident)})" for ident, name in names.items())
        return abridged(listed, at_most=NAMED_MAX)

    def _not_owned(self, blocks: tuple[IPv4Network, ...]) -> tuple[IPv4Network, ...]:
        owned = self._pool.allocator.owned(self._owner)
        return tuple(block for block in blocks if not any(map(block.subnet_of, owned)))

    def _follow_lease(self) -> None:
        allocator = self._pool.allocator
        if allocator.is_expired and self._blocks_at_expiry is None:
            self._blocks_at_expiry = allocator.owned(self._owner)
            log(WARNING, Event.LEASE_EXPIRED)
        elif not allocator.is_expired and self._blocks_at_expiry is not None:
            lost = self._not_owned(self._blocks_at_expiry)
            self._lost_blocks = lost or self._lost_blocks
            self._blocks_at_expiry = None
            log(INFO, Event.LEASE_RESUMED, lost=",".join(map(str, lost)) or None)
