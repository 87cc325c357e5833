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

from weavemesh.access.admin.trust import TrustFiles
from weavemesh.base import codes, state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.state_directory import COPY, SealBroken
from weavemesh.base.state_file import StateFile
from weavemesh.linux.wireguard import datapath, userspace
from weavemesh.mesh.host import Host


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
        checks: dict[Path, Callable[[], None]] = {}
        for file in _needed_files(directory):
            checks[file.path(directory)] = partial(_check_readable, directory, file)
        if self._config.node is None:
            replica = TrustFiles.of(self._config).beside_secret
            checks[replica] = partial(_check_readable, replica.parent, state_files.named(replica.name))
        checks[state_files.IDENTITY_KEY.path(directory)] = partial(self._identity.check_stored, directory)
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


def _needed_files(directory: Path) -> list[StateFile]:
    """Return the state files that a start must be able to read.

    A file with a copy is a state file, even if only a later release knows its name.
    """
    names = {copy.name.removesuffix(COPY) for copy in directory.glob(f"*{COPY}")}
    names.update(file.name for file in state_files.ALL if file.predates_copies)
    files = map(state_files.named, sorted(names))
    return [file for file in files if not file.is_dispensable]


def _check_readable(directory: Path, file: StateFile) -> None:
    # A start sets a damaged file aside, and continues without it.
    with suppress(SealBroken):
        state_directory.read_file(directory, file)


def _write_failures(directory: Path) -> list[Problem]:
    """Return a problem if the files that each start writes are read-only or immutable. Nothing is written."""
    for path in (file.path(directory) for file in state_files.ALL if file.is_written_at_start):
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK))
        except OSError as error:
            if error.errno in (errno.EROFS, errno.EPERM):
                return [unwritable(path, error).problem]
    if directory.is_dir() and not os.access(directory, os.W_OK):
        return [unwritable(state_files.EPOCH.path(directory), OSError(errno.EPERM, os.strerror(errno.EPERM))).problem]
    return []
