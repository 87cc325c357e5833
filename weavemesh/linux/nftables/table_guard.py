"""Keeps an nftables table in its declared state, and restores it whenever another process changes it.

Administrators, and services that restart, often flush the ruleset. The kernel reports every change and which process
made it, so changes are detected without reading the table back. Whenever the table's content in the kernel is unknown,
the whole table is replaced.

NAT rules see only the first packet of a connection. A flow that began while the rules were missing would stay
untranslated for as long as it is active, so its conntrack entry is deleted once the table is restored.
Forbidden flows must keep their entries and be dropped by a rule. Otherwise a late reply would recreate the entry in
reverse, and the client's packets would pass as replies.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from logging import DEBUG, INFO, WARNING
from string import ascii_lowercase
from typing import Final

from msgspec.structs import replace

from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.linux import codes
from weavemesh.linux.claims import OwnTable
from weavemesh.linux.failures import problem_of
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables import kernel_features, ruleset
from weavemesh.linux.nftables.counters import Labels, NamedCounters
from weavemesh.linux.nftables.live_sets import LiveSets
from weavemesh.linux.nftables.rules import Count, Table, Value
from weavemesh.linux.nftables.ruleset import NftablesError

PAUSE_S: Final = 0.1
"""Delay after each repair, in case another process flushes the table in a loop."""


class NftTableGuard:
    """Applies one nftables table and repairs it after outside changes. The table remains when the guard stops."""

    def __init__(
        self,
        claim: OwnTable,
        *,
        kernel: HostKernel,
        live: LiveSets | None = None,
        counters: NamedCounters | None = None,
        fails_closed: bool = False,
    ) -> None:
        """`fails_closed` is True if no packet that the table would deny passes while the table is missing."""
        self._counters = counters
        self._writing = asyncio.Lock()
        """Keeps a reader from seeing more in an old table's counters than its successor starts with."""
        self._kernel, self._fails_closed = kernel, fails_closed
        self._name, self._family, self._mark_mask = claim.name, claim.family, claim.mark_mask
        self._takes_over = claim.takes_over
        """True until the table has been written once."""
        self._declared: Table | None = None
        self._applied: Table | None = None
        """The table that was last written to the kernel, or None if there is none or the kernel's state is unknown."""
        self._marks_are_clear = False
        """True if no connection carries the conntrack mark with which this table tags accepted connections, so that the
        slow clearing of those marks can be skipped.
        """
        self._reconciler = Reconciler(self._reconcile)
        self.attempted = self._reconciler.passes
        """Fires after each attempt to write the table, when `problems` may have changed."""
        self._is_declared = asyncio.Event()
        self._is_due = asyncio.Event()
        """Wakes `_keep_absent`."""
        self._is_applied = asyncio.Event()
        """Set while the kernel has the table that was last passed to `declare`."""
        self._is_damaged = False
        """True if another process has changed the table and it has not been repaired yet."""
        self._has_foreign_counts = False
        """True from the beginning of a repair until it has succeeded."""
        self._was_missing = False
        """True if the table's rules were missing for a while, so that new connections may have bypassed them."""
        self._is_stale: Callable[[conntrack.Connection], bool] | None = None
        self.replaced = Notifier[()]("a change of an nftables table")
        """Fires each time the guarded nftables table has been written from scratch rather than updated. Just before
        that, the kernel may have had other rules or none.
        """
        self.live = live
        """Updates the sets whose elements change without the table being reapplied. None if the table has no such sets.
        """

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that keep the desired nftables table from being written to the kernel."""
        return self._reconciler.problems

    def declare(self, table: Table | None, *, is_stale: Callable[[conntrack.Connection], bool] | None = None) -> None:
        """Set the desired table, or None to remove the table. Declaring an unchanged table has no effect.

        `is_stale` selects the conntrack entries that missed the NAT rules while the table was missing, so that they
        can be deleted. It is called in a worker thread.
        """
        assert table is None or (table.name, table.family) == (self._name, self._family), "this guards another table"
        self._is_stale = is_stale
        if table != self._declared or not self._is_declared.is_set():
            self._declared = table
            self._is_declared.set()
            self._is_due.set()
            self._is_applied.clear()
            self._reconciler.wake()

    async def wait_applied(self) -> None:
        """Wait until the kernel has the most recently declared table."""
        await self._is_applied.wait()

    async def wait_attempted(self) -> bool:
        """Wait until the declared table is applied or rejected, and return whether it was applied.

        After a rejection, `problems` gives the reason.
        """
        await self._reconciler.passes.wait_until(lambda: self._is_applied.is_set() or self.problems)
        return self._is_applied.is_set()

    def applied_sets(self) -> set[str] | None:
        """Return the names of the sets and maps in `Table.maps` once the kernel has the desired table, and None until
        then.
        """
        if not self._is_applied.is_set():
            return None
        return {nft_map.name for nft_map in self._declared.maps} if self._declared else set()

    async def counted(self, chain: str) -> int:
        """Return the total packet count of the counters in `chain`, or 0 if the table or chain does not exist."""
        # Another process may have just removed the table.
        with suppress(NftablesError):
            if self._applied is not None:
                return await ruleset.counted(self._applied.name, chain, family=self._family)
        return 0

    async def counted_by_key(self, name: str) -> dict[Value, int]:
        """Return the packet count of each element of the set `name`, or an empty dict if the set does not exist."""
        with suppress(NftablesError):
            if self._applied is not None and any(nft_map.name == name for nft_map in self._applied.maps):
                counters = await ruleset.counters(self._applied, name)
                return {key: packets for (key,), (packets, _) in counters.items()}
        return {}

    async def counted_by_labels(self) -> list[tuple[Labels, Count]]:
        """Return the named counters, including those of the previous agent's table until it is replaced."""
        async with self._writing:
            await self._refresh_counters()
            return list(self._counters.labelled()) if self._counters else []

    async def _refresh_counters(self) -> None:
        # Another process may have loaded a saved ruleset, whose counters have any values.
        if self._counters is not None and not self._is_damaged and not self._has_foreign_counts:
            await self._counters.refresh()

    async def _with_latest_counts(self, table: Table) -> Table:
        """Return a table whose counters continue those in the kernel."""
        await self._refresh_counters()
        return table if self._counters is None else replace(table, counters=self._counters.values)

    async def run(self) -> None:
        """Apply the declared table and keep it intact until cancelled."""
        # The first attempt to apply the table reports why nftables is unusable.
        with suppress(NftablesError, OSError):
            await self._keep_absent()
        await self._is_declared.wait()
        with ExitStack() as self._watch:
            self._is_watching = False
            await self._reconciler.run()

    async def _keep_absent(self) -> None:
        """Until a table is declared, remove those that a saved ruleset brings back. That of an earlier agent stays."""
        if self._is_declared.is_set() or await self._present():
            return
        with self._kernel.watch_tables(self._name, self._is_due.set):
            while not self._is_declared.is_set():
                await self._is_due.wait()
                self._is_due.clear()
                if not self._is_declared.is_set():
                    await self._apply(None)

    async def _present(self) -> list[str]:
        """Return the names under which the kernel has the table."""
        names = await asyncio.to_thread(self._kernel.table_names, self._family)
        return [name for name in names if name.startswith(self._name)]

    def _restore(self) -> None:
        if not self._is_damaged and self._is_applied.is_set():
            reason = f"another process changed the nftables table {self._name}; the agent restores it"
            log(WARNING, Event.KERNEL_FAILED, reason=reason)
        self._is_damaged = True
        self._reconciler.wake()

    async def _reconcile(self) -> tuple[Problem, ...]:
        try:
            if not self._is_watching:
                self._watch.enter_context(self._kernel.watch_tables(self._name, self._restore))
                self._is_watching = True
            await self._apply_declared()
        except Exception as error:
            # The kernel's table may differ from what we assumed, so the next attempt replaces it as a whole.
            was_incremental, self._applied = self._applied is not None, None
            if not isinstance(error, NftablesError | OSError):
                raise
            return await self._reconcile() if was_incremental else (self._fail(error),)
        return ()

    async def _apply_declared(self) -> None:
        if is_damaged := self._is_damaged:
            self._is_damaged, self._applied = False, None
            self._was_missing = self._has_foreign_counts = True
        async with self._writing:
            declared, before = self._declared, self._applied
            await self._write(declared)
            self._has_foreign_counts = False
        if declared is not None:
            level = DEBUG if before is not None and _is_routine(before, declared) else INFO
            log(level, Event.KERNEL_CHANGED, action=f"applying the nftables table {self._name}")
        if declared is self._declared:
            self._is_applied.set()
        if before is None:
            self.replaced.notify()
        if self._was_missing:
            await self.delete_stale()
        if is_damaged:
            await asyncio.sleep(PAUSE_S)

    async def _write(self, table: Table | None) -> None:
        before = self._applied
        if self._counters is not None:
            table = self._counters.complete(table)
            self._reconciler.resync_s = self._counters.next_expiry_s()
        if self.live is None:
            self._applied = await self._apply(table)
        else:
            kept = before if before and table and before.epoch == table.epoch else None
            self._applied = await self.live.apply_table(table, kept, self._apply)

    async def delete_stale(self) -> None:
        """Delete the conntrack entries that `is_stale` selects, as is needed when NAT rules cover new addresses."""
        self._was_missing = False
        if self._is_stale is None or not kernel_features.has(kernel_features.CT_NETLINK):
            return
        try:
            if count := await asyncio.to_thread(_delete_flows, self._kernel, self._is_stale):
                action = f"deleting {count} conntrack entries that were made without the table {self._name}"
                log(INFO, Event.KERNEL_CHANGED, action=action)
        except OSError as error:
            log(WARNING, Event.KERNEL_FAILED, reason=f"flows that began without {self._name} may stay dead: {error}")

    async def _apply(self, table: Table | None) -> Table | None:
        """Write `table` to the kernel, or remove the guarded table if `table` is None.

        Return `table` with the name that it has in the kernel, which may have a suffix such as `-a`.
        """
        before = self._applied
        if table is not None and before is not None and table.epoch == before.epoch:
            table = replace(table, name=before.name)
            async with self._reusing_marks() if table.marks_epoch != before.marks_epoch else nullcontext():
                await self._kernel.apply_table(table, before)
            return table
        present = await self._present()
        if table is None:
            if present:
                await self._refresh_counters()
                await self._kernel.remove_tables(*present, family=self._family)
                log(INFO, Event.KERNEL_CHANGED, action=f"removing the nftables table {self._name}")
                await self._clear_marks()
                self._marks_are_clear = True
            return None
        self._was_missing |= not present
        if not self._mark_mask:
            takes_over, self._takes_over = self._takes_over, False
            overwrite = self._kernel.take_over_table if takes_over else self._kernel.apply_table
            await (overwrite if present else self._kernel.create_table)(await self._with_latest_counts(table))
            return table
        if len(present) >= len(ascii_lowercase):
            # Each failed removal has left a table behind, so a name must be freed.
            await self._kernel.remove_tables(present.pop())
        # Create the new nftables table under an unused name instead of overwriting an old one. An agent that exited in
        # the middle of a replacement leaves several tables behind, and none of them is known to be complete.
        names = (f"{self._name}-{letter}" for letter in ascii_lowercase)
        table = replace(table, name=next(name for name in names if name not in present))
        if present:
            async with self._reusing_marks():
                await self._kernel.create_table(await self._with_latest_counts(table))
                await self._kernel.remove_tables(*present)
        elif self._marks_are_clear:
            await self._kernel.create_table(table)
        elif self._fails_closed:
            # While a flush dismantled the old rules, they may have marked a denied connection as allowed.
            await self._clear_marks()
            await self._kernel.create_table(table)
        else:
            await self._kernel.create_table(table)
            await self._clear_marks()
        self._marks_are_clear = False
        return table

    @asynccontextmanager
    async def _reusing_marks(self) -> AsyncIterator[None]:
        """Clear the marks around a change to rules whose mark may be one that earlier rules have used.

        A connection that the present rules deny still has the mark of the rules that once allowed it, so clearing only
        afterwards would let it pass for a moment. Clearing only beforehand would miss what the present rules mark.
        """
        await self._clear_marks()
        yield
        await self._clear_marks()

    async def _clear_marks(self) -> None:
        """Clear the conntrack marks with which earlier rules tagged accepted connections, so that the current rules
        evaluate those connections again. This takes 30 ms or more.
        """
        if self._mark_mask and kernel_features.has(kernel_features.CT_NETLINK):
            await asyncio.to_thread(self._kernel.clear_marks, self._mark_mask, 1 << self._mark_mask.bit_length() - 1)

    def _fail(self, error: NftablesError | OSError) -> Problem:
        self._is_applied.clear()
        cause = (
            error.problem
            if isinstance(error, NftablesError)
            else problem_of(codes.NFTABLES_FAILED, "resetting connections", error)
        )
        sentence = f"the nftables table {self._name} cannot be applied: {cause.sentence}"
        problem = replace(cause, sentence=sentence, subject=self._name)
        if problem not in self.problems:
            log(WARNING, Event.KERNEL_FAILED, reason=str(problem))
        return problem


def _is_routine(before: Table, after: Table) -> bool:
    """Other hosts can change the elements of sets and maps, and the rules of a few chains, many times per second."""
    return before.chains == after.chains or (before.groups != after.groups and before.maps is after.maps)


def _delete_flows(kernel: HostKernel, is_stale: Callable[[conntrack.Connection], bool]) -> int:
    """Delete stale conntrack entries, and return their number. Flows straight to this host need no NAT, and stay."""
    own = {entry.packed for entry in kernel.addresses()}
    return kernel.delete_connections(lambda flow: is_stale(flow) and (flow.is_diverted or flow.server not in own))
