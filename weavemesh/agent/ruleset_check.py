"""Reports what in the operator's firewall conflicts with our tables: copies of them, a flush, and the use of marks."""

import asyncio
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.linux import codes
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.firewalls import marks
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import kernel_features, ruleset
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.linux.nftables.saved_ruleset import RulesetFile, SavedRuleset
from weavemesh.policy.enforce import kernel_table
from weavemesh.policy.sources import PolicySources

_HOST_ROOT: Final = "/proc/1/root"
"""The host's files, also for an agent in a container that shares the host's processes."""


class RulesetCheck(Service):
    """Looks only when the status is requested."""

    def __init__(self, sources: PolicySources, *, has_gate: bool) -> None:
        self._sources, self._has_gate = sources, has_gate
        self._saved = SavedRuleset(_HOST_ROOT if os.path.isdir(f"{_HOST_ROOT}/etc") else "")
        self._unloadable: list[str] = []
        """The tables in the kernel with which a saved ruleset would not load at boot."""

    async def problems(self) -> Iterable[Problem]:
        return await asyncio.to_thread(self._problems)

    def _problems(self) -> list[Problem]:
        self._saved.read()
        problems = [_problem(path, file) for path, file in self._saved.files.items() if file.our_lines]
        with suppress(NftablesError, OSError):
            self._unloadable = _unloadable_tables()
            problems += marks.conflicts() if kernel_table.is_present(HostKernel()) else ()
        return problems

    def status_lines(self) -> Iterator[tuple[str, str]]:
        if self._unloadable:
            names = " and ".join(self._unloadable)
            yield "Kernel", f"cannot load a saved ruleset at boot unless you delete {names} from it"
        if self._sources.policies.policies:
            yield from (("Note", note) for note in _flush_notes(self._saved.files, has_gate=self._has_gate))


def _flush_notes(files: Mapping[str, RulesetFile], *, has_gate: bool) -> Iterator[str]:
    effect = "interrupts the containers that policies select" if has_gate else "suspends policies"
    first, *others = dict.fromkeys(table for file in files.values() for table in file.tables) or ["inet filter"]
    likewise = ", and do the same for your other tables" if others else ""
    for path, file in files.items():
        if file.flushes:
            yield (
                f"loading {path} {effect} for a moment; replace its `flush ruleset` with the two lines "
                f"`table {first}` and `delete table {first}`{likewise}"
            )


def _unloadable_tables() -> list[str]:
    names = [name for name in ruleset.tables("netdev") if name.startswith(PREFIX)]
    return [] if not names or kernel_features.accepts_missing_devices() else names


def _problem(path: str, file: RulesetFile) -> Problem:
    ranges = ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in file.our_lines)
    effect = (
        "nftables.service will fail at the next boot"
        if file.has_netdev_tables and not kernel_features.accepts_missing_devices()
        else "nftables.service may fail to load it, or suspend policies"
    )
    return codes.RULESET_HAS_OUR_TABLES(
        f"{path} has copies of weavemesh's tables, so {effect}",
        remedy=f"delete its lines {ranges} before the next boot, and before you reload or restart nftables.service",
        subject=path,
    )
