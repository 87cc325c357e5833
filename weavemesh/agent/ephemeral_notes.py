"""Tells the operator of an ephemeral host when its lease runs out, and what it has lost while it was away."""

import asyncio
from collections.abc import Iterator
from ipaddress import IPv4Network
from logging import INFO, WARNING

from ipam_crdt import Owner
from weavemesh.base.formatting import abridged, duration
from weavemesh.base.logs import Event, log
from weavemesh.base.service import Service
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.pods.display_names import display_name_of
from weavemesh.mesh.host import Host

NAMED_MAX = 8
"""Maximum number of blocks or containers that a note lists."""


class EphemeralNotes(Service):
    """Adds the notes of an ephemeral host to its status. It is idle on a permanent host."""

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
            blocks = abridged(self._lost_blocks, at_most=NAMED_MAX)
            outcome = "it has rejoined" if self._not_owned(self._lost_blocks) else "it has since got them back"
            yield "Note", f"this host was away for longer than its lease, and lost the addresses {blocks}; {outcome}"
        if holders := self._disconnected():
            yield "Note", f"disconnected from the mesh: {abridged(holders, at_most=NAMED_MAX)}"
        if EXPOSED_IDENT in allocator.unusable() and not allocator.is_expired:
            exposed = self._pool.address_of(EXPOSED_IDENT)
            yield "Note", f"this host has lost its exposed address {exposed}; run `weavemesh expose` to get another one"

    def _disconnected(self) -> list[str]:
        """Return the containers, devices and others that may not use their addresses, each with its address."""
        idents = self._pool.allocator.unusable() - {HOST_IDENT, EXPOSED_IDENT}
        names = {ident: display_name_of(ident, self._directory.own(ident)) for ident in idents}
        return sorted(f"{name} ({self._pool.address_of(ident)})" for ident, name in names.items())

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
