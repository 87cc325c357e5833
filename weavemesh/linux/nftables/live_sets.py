"""Updates individual elements of nftables sets with low latency, without reapplying the table that contains them.

The table declares such a "live" set as empty, with `is_live` set. `NftTableGuard` creates the set together with all of
its current elements, so no packet ever sees an incomplete set, even when the table replaces an older table.
"""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

from msgspec.structs import replace
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.netlink import sockets
from weavemesh.linux.nftables import messages as nft_messages
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import Table
from weavemesh.linux.nftables.ruleset import NftablesError, dump_raw

Keys = Mapping[str, Collection[bytes]]
"""Set keys in network byte order, by set name."""
INLINE_KEYS_MAX: Final = 100
INLINE_S_MAX: Final = 0.05
"""How long adding elements to nftables sets may block the event loop before later additions move to a worker thread.

Adding 100 elements takes 0.2 ms, unless the kernel is busy with another process's long transaction.
"""
INLINE_BACKOFF_S: Final = 600.0
"""How long additions to nftables sets run in a worker thread after one has blocked the event loop for too long."""
_SET_NAME, _ELEMENTS, _KEY, _VALUE = 2, 3, 1, 1  # linux/netfilter/nf_tables.h


class LiveSets:
    """Adds and removes elements of "live" nftables sets, whose elements change without the table being reapplied.

    It acts on all `inet` tables whose name starts with `name`, including those of an earlier agent.
    """

    def __init__(self, name: str, elements: Callable[[Collection[str]], Awaitable[Keys]]) -> None:
        """Prepare to update sets in the nftables tables whose name starts with `name`.

        `elements` takes set names, and returns the keys that each of those sets should currently contain.
        """
        self._name, self._elements = name, elements
        self._lock = asyncio.Lock()
        self._present: Mapping[str, Collection[str]] | None = None
        """Cached names of the sets in each table, or None if they must be read from the kernel."""
        self._backoff_until = 0.0
        self._kernel: socket.socket | None = None
        """Socket for transactions. It is kept open, because closing it blocks for about 15 ms after any deletion."""

    def close(self) -> None:
        """Close the netlink socket. The next change reopens it."""
        kernel, self._kernel = self._kernel, None
        if kernel is not None:
            kernel.close()

    async def apply_table(
        self, table: Table | None, kept: Table | None, apply: Callable[[Table | None], Awaitable[Table | None]]
    ) -> Table | None:
        """Fill the new live sets of `table` (those with `is_live`) with their elements, and write the table to the
        kernel by calling `apply`.

        If the previous table's sets remain in the kernel, pass that table as `kept`, and those sets are not refilled.
        Return `table` under its name in the kernel, which `apply` may have changed.
        """
        names = _live(table)
        if table is not None and kept is not None and names == _live(kept):
            return await apply(table)
        async with self._lock:
            self._present = None
            if table is None:
                return await apply(None)
            keys = await self._elements(names - _live(kept))
            maps = tuple(
                replace(live, elements={(key,): None for key in keys[live.name]}) if live.name in keys else live
                for live in table.maps
            )
            applied = await apply(replace(table, maps=maps))
            assert applied is not None
            self._present = {applied.name: names}
            return replace(table, name=applied.name)

    async def change(self, *, added: Keys, removed: Keys) -> None:
        """Add and remove set elements in one transaction, skipping any set that does not exist in the kernel.

        Raises NftablesError if the kernel rejects the transaction twice.
        """
        async with self._lock:
            try:
                if not removed and self._can_add_inline(added):
                    self._add_inline(added)
                else:
                    await asyncio.to_thread(self._change, added, removed)
            # Another process may have removed the table, so retry with a fresh list of tables.
            except NftablesError:
                await asyncio.to_thread(self._change, added, removed)

    async def read(self, name: str) -> set[bytes]:
        """Return the keys of a dynamic set, which rules add elements to. Raises NftablesError if the dump fails."""
        # Block this process's own changes during the dump, because each change would force the dump to start over.
        async with self._lock:
            messages = await asyncio.to_thread(self._list, name)
        return await asyncio.to_thread(_keys, messages)

    def _can_add_inline(self, added: Keys) -> bool:
        """Return whether the set elements in `added` can be committed on the event loop instead of in a worker thread.

        The event loop is preferred, because a pod's DNS response is held until the elements are added. A worker thread
        would cost 25% more CPU time per DNS query, and add up to 2 ms of latency.
        """
        is_free = not ruleset.committing and time.monotonic() >= self._backoff_until
        return is_free and self._present is not None and sum(map(len, added.values())) <= INLINE_KEYS_MAX

    def _add_inline(self, added: Keys) -> None:
        begin = time.monotonic()
        self._change(added, {})
        if time.monotonic() - begin > INLINE_S_MAX:
            self._backoff_until = begin + INLINE_BACKOFF_S

    def _change(self, added: Keys, removed: Keys) -> None:
        messages = [
            message
            for table, present in self._tables().items()
            for name in {*added, *removed}
            if name in present
            for message in nft_messages.change_keys(table, name, added.get(name, ()), removed.get(name, ()))
        ]
        if not messages:
            return
        self._kernel = self._kernel or ruleset.open_socket()
        try:
            ruleset.commit_on(self._kernel, messages, "inet")
        except NftablesError:
            self._present = None
            self.close()
            raise

    def _list(self, name: str) -> list[bytes]:
        tables = (table for table, present in self._tables().items() if name in present)
        return [
            message
            for table in tables
            for message in dump_raw(nft.nft_set_elem_list_msg, nft.NFT_MSG_GETSETELEM, {"TABLE": table, "SET": name})
        ]

    def _tables(self) -> Mapping[str, Collection[str]]:
        if self._present is None:
            self._present = {
                table: set(map(_set_name, dump_raw(nft.nft_set_msg, nft.NFT_MSG_GETSET, {"TABLE": table})))
                for table in ruleset.tables()
                if table.startswith(self._name)
            }
        return self._present


def _live(table: Table | None) -> set[str]:
    return {live.name for live in table.maps if live.is_live} if table else set()


def _attribute(content: bytes, kind: int) -> bytes:
    return dict(sockets.raw_attributes(content)).get(kind, b"")


def _set_name(message: bytes) -> str:
    return _attribute(message, _SET_NAME).rstrip(b"\0").decode(errors="replace")


def _keys(messages: Collection[bytes]) -> set[bytes]:
    elements = (pair[1] for message in messages for pair in sockets.raw_attributes(_attribute(message, _ELEMENTS)))
    return {_attribute(_attribute(element, _KEY), _VALUE) for element in elements}
