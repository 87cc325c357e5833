"""Stores the addresses of domains in an append-only file, from which a restarted agent refills its nftables sets.

A line is appended before the pod gets the DNS response, so that the address survives a crash of the agent. The address
need not survive a reboot, because a reboot also clears the pods' DNS caches. Lines are therefore appended without
fsync, and the file begins with the boot ID so that a file from an earlier boot can be ignored.
"""

import asyncio
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_MODE, TEMPORARY_SUFFIX, read_private, unwritable
from weavemesh.base.state_directory import seal
from weavemesh.policy.domains.learned import Record, Records

BYTES_MAX: Final = 1 << 29
"""Maximum size of the state file of resolved IP addresses that the agent will read.

The agent never keeps enough addresses to reach this size, even if all domain names have the maximum length.
"""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_LINE: Final = msgspec.json.Decoder(tuple[bytes, bytes, tuple[str, ...], float])
"""Decodes one line of the state file of resolved IP addresses.

A line lists a pod, an IP address, the domain names that the pod resolved to that address, and the remaining TTL. A line
without names revokes the address.
"""


def _boot_id() -> bytes:
    """Return the ID of this boot. Without /proc/sys it is random, so that no stored address outlives a boot."""
    try:
        return _BOOT_ID.read_bytes()
    except OSError:
        return os.urandom(16)


class AddressFile:
    """An append-only file that stores the IP addresses that pods have resolved for allowed domain names.

    The file is not created until the first address is added.
    """

    def __init__(self, folder: Path) -> None:
        self._path = state_files.DOMAINS.path(folder)
        self._header = seal(_boot_id())
        self._has_header = False
        """True if the file begins with the ID of the current boot."""
        self._appended_during_rewrite: list[bytes] | None = None
        """Lines appended during a running `rewrite`. None if no rewrite is running."""
        self.lines = 0
        self.error: UserError | None = None
        """The error that kept a resolved IP address from being saved to disk, if any. A successful `rewrite` clears it.
        """

    def read(self, *, now: float) -> list[tuple[bytes, bytes, Record]]:
        """Read the saved DNS lookups, and return them as (pod, resolved address, lookup details) tuples. This call
        blocks.

        TTLs are counted from `now`. Damaged lines in the file are skipped, because pods get those addresses again with
        their next lookups.
        """
        content = b""
        with suppress(UserError):
            content = read_private(self._path, what="the addresses of domains", bytes_max=BYTES_MAX) or b""
        self._has_header = content.startswith(self._header)
        records = []
        revoked_before: dict[bytes, int] = {}
        for line in content[len(self._header) :].splitlines() if self._has_header else ():
            with suppress(ValueError, msgspec.DecodeError):
                pod, address, names, ttl_s = _LINE.decode(line)
                if names and len(address) in (4, 16):
                    records.append((pod, address, Record(names, now, now + ttl_s, now)))
                elif not names:
                    revoked_before[address] = len(records)
        self.lines = len(records)
        return [line for number, line in enumerate(records) if number >= revoked_before.get(line[1], 0)]

    def add(self, records: Records, *, now: float) -> None:
        """Append the results of these DNS lookups to the state file, one line per pod and address. This takes about 20
        µs.
        """
        self._add([*_lines(records, now)])

    def revoke(self, address: bytes) -> None:
        """Mark a resolved IP address as revoked in the state file, so that a restarted agent does not allow it."""
        self._add([b"\n" + msgspec.json.encode((b"", address, (), 0))])
        self.remove_if_outdated()

    def remove_if_outdated(self) -> None:
        """Delete the file if it could not be written. Call this after taking away addresses that it may list."""
        if self.error is not None:
            with suppress(OSError):
                self._path.unlink()
                self._has_header = False

    def _add(self, lines: list[bytes]) -> None:
        if not lines:
            return
        self.lines += len(lines)
        if self._appended_during_rewrite is not None:
            self._appended_during_rewrite += lines
        try:
            if not self._has_header:
                self._path.unlink(missing_ok=True)
                _append(self._path, [self._header])
                self._has_header = True
            _append(self._path, lines)
        except OSError as error:
            self.error = unwritable(self._path, error)

    async def rewrite(self, records: Records, *, now: float) -> None:
        """Compact the state file by replacing its content with the DNS lookup results in `records`.

        Lines that are appended during the rewrite are kept.
        """
        temporary = self._path.with_name(f".{self._path.name}{TEMPORARY_SUFFIX}")
        appended = self._appended_during_rewrite = list[bytes]()
        try:
            temporary.unlink(missing_ok=True)
            await asyncio.to_thread(lambda: _append(temporary, [self._header, *_lines(records, now)], sync=True))
            _append(temporary, appended)
            temporary.replace(self._path)
        except OSError as error:
            self.error = unwritable(self._path, error)
            with suppress(OSError):
                temporary.unlink()
        else:
            self.lines = sum(map(len, records.values())) + len(appended)
            self._has_header, self.error = True, None
        finally:
            self._appended_during_rewrite = None


def _lines(records: Records, now: float) -> Iterator[bytes]:
    """Encode DNS lookup results as lines of the state file, one line per pod and address.

    Each line begins with a newline, in case a full disk has truncated the previous line.
    """
    for pod, of_pod in records.items():
        for address, record in of_pod.items():
            yield b"\n" + msgspec.json.encode((pod, address, record.names, round(max(0, record.expires_at - now))))


def _append(path: Path, lines: Iterable[bytes], *, sync: bool = False) -> None:
    """Append lines to a file, creating it if needed. Raises OSError if that fails.

    With `sync`, the data is flushed, so that a later rename does not block on the disk.
    """
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
    descriptor = os.open(path, flags, PRIVATE_MODE)
    try:
        remaining = memoryview(b"".join(lines))
        while remaining:
            remaining = remaining[os.write(descriptor, remaining) :]
        if sync:
            os.fsync(descriptor)
    finally:
        os.close(descriptor)
