"""Reports now what about the identity, the state directory or WireGuard would stop the agent's next start.

A running agent needs none of these files or programs again, so their loss would otherwise show only at the next boot.
Its ports need no check, because it holds them. Nothing is repaired here.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from weavemesh.access.admin.trust import TrustFiles
from weavemesh.base import codes, state_directory
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.state_directory import COPY, EPOCH_FILE, LOCK_FILE, SealBroken
from weavemesh.config.options import OPTIONS_FILE
from weavemesh.credentials.identity import IDENTITY_FILE
from weavemesh.linux.wireguard import datapath, userspace
from weavemesh.mesh.host import Host

_DISPENSABLE: Final = (
    *("mesh", "relay", "answered", "machine", "groups", "resolvers", "outside-resolvers", "rotation"),
    *("guard", "guard.boot", "stored-options"),
)
"""State files without which the agent starts if it may not read them."""


class StartObstacles(Service):
    """Repeats the checks of a start for each status report."""

    def __init__(self, host: Host) -> None:
        self._config, self._identity, self._directory = host.config, host.identity, host.folder.path
        self._is_userspace = host.mesh.own.datapath == userspace.Userspace.datapath

    async def problems(self) -> Iterable[Problem]:
        problems = await asyncio.to_thread(lambda: [*self._of_state(), *_write_failures(self._directory)])
        # A restarted agent adopts the running wireguard-go, but a boot needs the program.
        if self._is_userspace and not userspace.is_installed():
            try:
                datapath.require(self._config.datapath, has_kernel=await datapath.kernel_has_wireguard())
            except UserError as error:
                problems.append(_obstacle(error, subject=userspace.PROGRAM))
        return problems

    def _of_state(self) -> Iterator[Problem]:
        directory = self._directory
        files = _needed_files(directory)
        if self._config.node is None:
            files.append(TrustFiles.of(self._config).beside_secret)
        checks: dict[Path, Callable[[], None]] = {path: partial(_check_readable, path) for path in files}
        checks[directory / IDENTITY_FILE] = partial(self._identity.check_stored, directory)
        if directory.is_dir():
            checks[directory] = partial(state_directory.refuse_foreign_owner, directory)
        for path, check in checks.items():
            try:
                check()
            except UserError as error:
                yield _obstacle(error, subject=str(path))


def _obstacle(error: UserError, *, subject: str) -> Problem:
    sentence = f"the agent's next start would fail: {error.sentence}"
    return codes.NEXT_START_FAILS(sentence, remedy=error.remedy, subject=subject)


def _needed_files(directory: Path) -> list[Path]:
    """Return the state files that a start must be able to read. Only state files have a copy."""
    names = {copy.name.removesuffix(COPY) for copy in directory.glob(f"*{COPY}")}.union(state_directory.FILES)
    return [directory / name for name in sorted(names.difference(_DISPENSABLE))]


def _check_readable(path: Path) -> None:
    # A start sets a damaged file aside, and continues without it.
    with suppress(SealBroken):
        state_directory.read_file(path, state_directory.unseal)


def _write_failures(directory: Path) -> list[Problem]:
    """Return a problem if the files that each start writes are read-only or immutable. Nothing is written."""
    for path in (directory / name for name in (LOCK_FILE, EPOCH_FILE, OPTIONS_FILE)):
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK))
        except OSError as error:
            if error.errno in (errno.EROFS, errno.EPERM):
                return [unwritable(path, error).problem]
    if directory.is_dir() and not os.access(directory, os.W_OK):
        return [unwritable(directory / EPOCH_FILE, OSError(errno.EPERM, os.strerror(errno.EPERM))).problem]
    return []
