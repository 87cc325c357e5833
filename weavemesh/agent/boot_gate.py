"""Decides when the units that wait for the agent's service, such as Docker, may start (sd_notify(3))."""

import asyncio
from collections.abc import Callable
from typing import Final

BOOT_DELAY_S_MAX: Final = 30.0
"""Maximum time for which the agent delays the boot while it only waits for other hosts."""
STEP_S_MAX: Final = 300
"""Time that systemd grants for the next step of the start. A hung agent is restarted after it."""
EXTENSION_INTERVAL_S: Final = 10.0


class BootGate:
    """Lets the boot continue while the agent still waits for other hosts.

    Docker starts only when systemd has been told that the agent is ready. A host that cannot reach the mesh would block
    it for ever, so this sends READY=1 after `BOOT_DELAY_S_MAX`, but not before the agent has set up its packet filters.
    """

    def __init__(self, notify: Callable[[str], None]) -> None:
        self._notify, self._loop = notify, asyncio.get_running_loop()
        self._opens_at = self._loop.time() + BOOT_DELAY_S_MAX
        self._extends_at = self._loop.time()

    def note_step(self) -> None:
        """Extend systemd's start timeout, so that a slow start is not killed and begun again for ever."""
        if self._loop.time() >= self._extends_at:
            self._extends_at = self._loop.time() + EXTENSION_INTERVAL_S
            self._notify(f"EXTEND_TIMEOUT_USEC={STEP_S_MAX * 1_000_000}")

    def note_protected(self) -> None:
        """Note that the kernel has, or has refused, the guard, the `unreachable` routes and the containers' filters."""
        self._loop.call_at(self._opens_at, self._notify, "READY=1")
