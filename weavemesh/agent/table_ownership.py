"""Lets the kernel keep the agent's filter tables while the agent runs, so that `nft flush ruleset` opens nothing.

The kernel refuses a whole ruleset that names an owned table. So while the operator's saved ruleset names any of ours,
the agent owns none. It then repairs them after a flush, as on kernels before Linux 6.9.
"""

import asyncio
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.linux import codes
from weavemesh.linux.nftables import kernel_features, ownership, ruleset
from weavemesh.linux.nftables.rules import PREFIX
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.linux.nftables.saved_ruleset import Lines, SavedRuleset

KEPT_TABLES: Final = (
    *("bridge-addresses", "bridge-ports", "devices", "guard", "kubelets", "multicast-hosts"),
    *("nodes", "pods", "policy", "services", "transit"),
)
"""The tables that the agent owns, without their prefix. A packet must be able to pass two copies of each.

The others copy, queue, log or rewrite packets, which must happen only once. They keep nothing out.
"""
POLL_S: Final = 1.0
"""Interval between checks of the saved ruleset."""
_HOST_ROOT: Final = "/proc/1/root"
"""The host's files, also for an agent in a container that shares the host's processes."""


def is_kept(name: str) -> bool:
    """Return whether the agent owns the table of this name, which may have a suffix such as `-a`."""
    return name.startswith(tuple(PREFIX + kept for kept in KEPT_TABLES))


class TableOwnership(Service):
    """Owns the tables from before the first one is written until all other services have been closed."""

    def __init__(self) -> None:
        self._saved = SavedRuleset(_HOST_ROOT if os.path.isdir(f"{_HOST_ROOT}/etc") else "")
        self._our_lines: Mapping[str, Lines] = {}
        self._is_supported = False
        self._is_owner: bool | None = None
        """None until the tables have been claimed or released."""
        self._attempted = asyncio.Event()
        self._is_closed = False
        self._unloadable: list[str] = []
        """The tables in the kernel with which a saved ruleset would not load at boot."""

    async def open(self) -> None:
        self._is_supported = await asyncio.to_thread(ownership.is_supported)

    async def run(self) -> None:
        try:
            while True:
                with suppress(NftablesError):
                    await asyncio.to_thread(self._update)
                self._attempted.set()
                await asyncio.sleep(POLL_S)
        finally:
            self._attempted.set()

    async def ready(self) -> None:
        await self._attempted.wait()

    async def close(self) -> None:
        self._is_closed = True
        if self._is_supported:
            with suppress(NftablesError):
                await asyncio.to_thread(ownership.release, is_kept)

    def _update(self) -> None:
        our_lines = self._saved.our_lines()
        may_own = not our_lines
        if self._is_supported and may_own != self._is_owner:
            with ruleset.writer.lock:
                # The thread of a cancelled task runs on, and must not claim what `close` has released.
                if may_own and not self._is_closed:
                    ownership.claim(is_kept)
                else:
                    ownership.release(is_kept)
        self._is_owner, self._our_lines = self._is_supported and may_own, our_lines

    async def status(self) -> Mapping[str, object]:
        return {"nftables": "owned" if self._is_owner else "repaired"}

    async def problems(self) -> Iterable[Problem]:
        with suppress(NftablesError):
            self._unloadable = await asyncio.to_thread(_unloadable_tables)
        return await asyncio.to_thread(self._problems)

    def _problems(self) -> list[Problem]:
        problems = []
        for path, lines in self._our_lines.items():
            fails_at_boot = self._saved.has_netdev_tables(path) and not kernel_features.accepts_missing_devices()
            problems.append(_problem(path, lines, fails_at_boot=fails_at_boot))
        return problems

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if self._unloadable:
            names = " and ".join(self._unloadable)
            yield "Kernel", f"cannot load a saved ruleset at boot unless you delete {names} from it"


def _unloadable_tables() -> list[str]:
    names = [name for name in ruleset.tables("netdev") if name.startswith(PREFIX)]
    return [] if not names or kernel_features.accepts_missing_devices() else names


def _problem(path: str, lines: Lines, *, fails_at_boot: bool) -> Problem:
    ranges = ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in lines)
    effect = (
        "nftables.service will fail at the next boot"
        if fails_at_boot
        else "nftables.service may fail to load it, or suspend policies"
    )
    return codes.RULESET_HAS_OUR_TABLES(
        f"{path} has copies of weavemesh's tables, so {effect}",
        remedy=f"delete its lines {ranges} before the next boot, and before you reload or restart nftables.service",
        subject=path,
    )
