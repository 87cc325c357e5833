"""Detects that the state directory has moved to another machine, by comparing the host's IP addresses.

If two machines share an identity, this shows which of them is the copy, regardless of which starts first.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress

import msgspec

from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import IPAddress


class _Stored(msgspec.Struct, frozen=True):
    addresses: frozenset[str]
    moved_at: float


class Machine(Service):
    """Detects whether the state directory has moved to another machine since the agent last ran.

    It compares the host's IP addresses with those saved in a file, which may be missing or unwritable. The file is
    written only in `run`, so that it stays unchanged if the agent refuses to start.
    """

    def __init__(self, folder: StateDirectory, addresses: Iterable[IPAddress], now: float) -> None:
        self._folder = folder
        present = frozenset(map(str, addresses))
        before = None
        with suppress(UserError):
            before = folder.load(state_files.MACHINE, _Stored)
        self._before = before
        if before is None:
            self._now = _Stored(present, 0.0)
        # If the current addresses are a subset of the saved ones, assume the same machine, because some addresses may
        # not be configured yet at boot.
        elif present <= before.addresses:
            self._now = before
        else:
            self._now = _Stored(present, before.moved_at if before.addresses <= present else now)
        self.moved_at = None if before is None else self._now.moved_at
        """Unix time at which the state directory last moved to another machine, 0 if it never has, or None if unknown.
        """

    async def run(self) -> None:
        if self._now != self._before:
            with suppress(UserError):
                await asyncio.to_thread(self._folder.write, state_files.MACHINE, state_files.MACHINE.encode(self._now))
