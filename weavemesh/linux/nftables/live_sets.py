"""Changes single elements of sets at once, apart from the table of nftables that has the sets.

The table declares such a set empty, with `is_live`. Its guard makes the set with all present elements, so they are
complete from the first packet on, also in a table that replaces another one.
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
from weavemesh.linux.nftables.ruleset import NftablesError

Keys = Mapping[str, Collection[bytes]]
"""By the name of the set. They are as in packets."""
QUICK_KEYS_MAX: Final = 100
QUICK_S: Final = 0.05
"""So few are added in 0.2 ms, unless the kernel is in a long transaction of another program."""
BUSY_S: Final = 600.0
"""After that has happened, the event loop does not wait for the kernel for this time."""
_HEADER_BYTES: Final = 4
"""struct nfgenmsg"""
_SET_NAME, _ELEMENTS, _KEY, _VALUE = 2, 3, 1, 1  # linux/netfilter/nf_tables.h


class LiveSets:
    """The live sets of the `inet` tables whose names begin with `name`. Those of an earlier agent count, too."""

    def __init__(self, name: str, elements: Callable[[Collection[str]], Awaitable[Keys]]) -> None:
        """`elements` returns what some sets should have now."""
        self._name, self._elements = name, elements
        self._lock = asyncio.Lock()
        self._present: Mapping[str, Collection[str]] | None = None
        """The names of the sets in each table. None: the kernel must be asked."""
        self._busy_until = 0.0
        self._kernel: socket.socket | None = None
        """It stays open: after any deletion in nftables, closing a socket waits some 15 ms for the kernel."""

    def close(self) -> None:
        """Close the socket. The next change opens another one."""
        kernel, self._kernel = self._kernel, None
        if kernel is not None:
            kernel.close()

    async def making(
        self, table: Table | None, kept: Table | None, make: Callable[[Table | None], Awaitable[Table | None]]
    ) -> Table | None:
        """Call `make` for the table with the elements of its new sets. The sets of `kept` stay in the kernel.

        Returns the table with the name that `make` has given to it.
        """
        names = _live(table)
        if table is not None and kept is not None and names == _live(kept):
            return await make(table)
        async with self._lock:
            self._present = None
            if table is None:
                return await make(None)
            keys = await self._elements(names - _live(kept))
            maps = tuple(
                replace(live, elements={(key,): None for key in keys[live.name]}) if live.name in keys else live
                for live in table.maps
            )
            made = await make(replace(table, maps=maps))
            assert made is not None
            self._present = {made.name: names}
            return replace(table, name=made.name)

    async def change(self, *, added: Keys, removed: Keys) -> None:
        """Add and remove elements in one transaction. Sets that the kernel lacks are left out. NftablesError."""
        async with self._lock:
            try:
                if not removed and self._is_quick(added):
                    self._add_now(added)
                else:
                    await asyncio.to_thread(self._change, added, removed)
            except NftablesError:  # another program may have removed the table
                await asyncio.to_thread(self._change, added, removed)

    async def read(self, name: str) -> set[bytes]:
        """The keys in a set that rules fill. NftablesError."""
        async with self._lock:  # each change makes the kernel begin its list again
            messages = await asyncio.to_thread(self._list, name)
        return await asyncio.to_thread(_keys, messages)

    def _is_quick(self, added: Keys) -> bool:
        """Whether to do without a thread, which adds a quarter to the processor time of a look-up, and up to 2 ms."""
        is_free = not ruleset.committing and time.monotonic() >= self._busy_until
        return is_free and self._present is not None and sum(map(len, added.values())) <= QUICK_KEYS_MAX

    def _add_now(self, added: Keys) -> None:
        begin = time.monotonic()
        self._change(added, {})
        if time.monotonic() - begin > QUICK_S:
            self._busy_until = begin + BUSY_S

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
            self.close()  # it may have more refusals
            raise

    def _list(self, name: str) -> list[bytes]:
        tables = (table for table, present in self._tables().items() if name in present)
        return [
            message
            for table in tables
            for message in _dump(nft.nft_set_elem_list_msg, nft.NFT_MSG_GETSETELEM, {"TABLE": table, "SET": name})
        ]

    def _tables(self) -> Mapping[str, Collection[str]]:
        if self._present is None:
            self._present = {
                table: set(map(_set_name, _dump(nft.nft_set_msg, nft.NFT_MSG_GETSET, {"TABLE": table})))
                for table in ruleset.tables()
                if table.startswith(self._name)
            }
        return self._present


def _live(table: Table | None) -> set[str]:
    return {live.name for live in table.maps if live.is_live} if table else set()


def _dump(of: object, kind: int, attributes: Mapping[str, str]) -> list[bytes]:
    """The attributes of each message. pyroute2 would need seconds to decode 10,000 elements."""
    messages: list[bytes] = []

    def keep(content: memoryview) -> bool:
        messages.append(bytes(content[_HEADER_BYTES:]))
        return False

    ruleset.dump(of, kind, attributes, wanted=keep)
    return messages


def _attribute(content: bytes, kind: int) -> bytes:
    return dict(sockets.raw_attributes(content)).get(kind, b"")


def _set_name(message: bytes) -> str:
    return _attribute(message, _SET_NAME).rstrip(b"\0").decode(errors="replace")


def _keys(messages: Collection[bytes]) -> set[bytes]:
    elements = (pair[1] for message in messages for pair in sockets.raw_attributes(_attribute(message, _ELEMENTS)))
    return {_attribute(_attribute(element, _KEY), _VALUE) for element in elements}
