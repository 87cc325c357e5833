"""Tracks the addresses whose connections must not be reset although the host has no route for them.

A missing route does not prove that a container is gone. Another program may have deleted it, or the agent may have
disconnected the container for a while. And `podman network reload` removes a running container from the mesh, and then
adds it again with the same address.
"""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Final

from weavemesh.base.reconciler import Reconciler
from weavemesh.mesh.directory.service import Directory

GRACE_S: Final = 5.0
"""How long the open connections of a removed container are spared, in case it returns."""
DELAY_S: Final = 0.1
"""Delay of an update, so that the start of a container does not wait for it, and many starts share one."""


class SparedAddresses:
    """Follows this host's containers, and calls `on_change` when `running` or `removed` has changed."""

    def __init__(self, directory: Directory, *, on_change: Callable[[], None]) -> None:
        self._directory, self._on_change = directory, on_change
        self.running: frozenset[IPv4Address] = frozenset()
        self.removed: dict[IPv4Address, float] = {}
        """Maps the address of each recently removed container to the end of its grace period."""
        self._reconciler = Reconciler(self.update, delay=lambda: asyncio.sleep(DELAY_S))
        directory.own_changed.watch(self._reconciler.wake)

    async def run(self) -> None:
        await self._reconciler.run()

    async def update(self) -> None:
        """Bring `running` and `removed` up to date now."""
        now = asyncio.get_running_loop().time()
        running = frozenset(entry.address for entry in self._directory.pods().values())
        removed = {address: end for address, end in self.removed.items() if end > now and address not in running}
        removed |= dict.fromkeys(self.running - running, now + GRACE_S)
        self._reconciler.resync_s = min(removed.values()) - now if removed else None
        if (running, removed) != (self.running, self.removed):
            self.running, self.removed = running, removed
            self._on_change()
