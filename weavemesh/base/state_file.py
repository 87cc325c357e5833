"""Describes a file of the state directory: its format, its backup copy, and what its loss means.

`weavemesh.base.state_files` declares each file, and `weavemesh.base.state_directory` reads and writes them. This module
does no I/O.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from msgspec import Struct

from weavemesh.base.errors import NewerState, UserError

T = TypeVar("T")


class Format(Enum):
    """How the content is encoded. `StateFile` converts JSON and MessagePack, and a file's owner converts the others."""

    JSON = "JSON"
    MESSAGEPACK = "MessagePack"
    TEXT = "text"
    BINARY = "binary"
    EMPTY = "empty"
    """Only the existence of the file matters."""


class Header(Enum):
    """What precedes the content."""

    SEAL = "checksum"
    """A line with a version and a checksum, which `weavemesh.base.state_directory` adds and verifies."""
    OWN = "its own"
    """A line that the file's owner writes. It begins with "weavemesh", so that `weavemesh reset` recognizes it."""
    NONE = "none"


class Copy(Enum):
    """How the backup copy is written. A copy is always sealed, even if its file is not."""

    SYNCED = "synced"
    UNSYNCED = "not synced"
    """For files that are written often. After a power failure, the copy may be 30 s out of date."""
    NONE = "none"


class Urgency(Enum):
    """Which writes are urgent. On a full disk, these reuse the file's blocks, or else use the reserve."""

    NEVER = "none"
    ON_REQUEST = "those that take access away"
    """For files whose size does not show that. The writer marks each such write as urgent."""
    UNLESS_IT_GROWS = "those that do not enlarge it"
    """For files that list what has access. They do not grow when access is taken away, unless the writer says so."""
    ALWAYS = "all"
    """For files in which any change can take access away, and for those on which the next start or boot relies."""


class LossReport(Struct, frozen=True):
    """The words with which `weavemesh status` reports a lost file."""

    what: str
    """A plural phrase that completes "so … are lost"."""
    remedy: str


class StateFile(Struct, frozen=True, kw_only=True):
    """The declaration of a state file. The defaults also apply to a file that only a later release knows."""

    name: str
    format: Format
    content: str
    """A phrase that completes "the file holds …", as Markdown for docs/internals/state.md."""
    without_it: str
    """Whole sentences, for the same page, that say what happens if both the file and its copy are lost."""
    header: Header = Header.SEAL
    copy: Copy = Copy.SYNCED
    urgency: Urgency = Urgency.NEVER
    loss_report: LossReport | None = None
    """None if the content is rebuilt from elsewhere, or if the file's owner deals with the loss."""
    remedy_if_newer: str = ""
    """The alternative to reinstalling the later release that wrote content which this one cannot decode."""
    is_dispensable: bool = False
    """True if the agent starts although it may not read the file. Its readers must then tolerate a UserError."""
    is_written_at_start: bool = False
    """True if each start writes the file before it can know that it will succeed.

    Such a write updates the copy but never creates it, so that a failed start leaves no new files behind.
    """
    predates_copies: bool = False
    """True if a release that made no copies wrote this file. It is false for every new file.

    The agent adds a missing copy after an upgrade, and distrusts the copy after such a release has run again.
    """

    def path(self, directory: Path) -> Path:
        return directory / self.name

    def is_urgent(self, *, is_requested: bool, old_bytes: int, new_bytes: int) -> bool:
        """Return whether a write must succeed on a full disk. `is_requested` is True if the writer asks for that."""
        if self.urgency is Urgency.ON_REQUEST:
            return is_requested
        if self.urgency is Urgency.UNLESS_IT_GROWS:
            return is_requested or new_bytes <= old_bytes
        return self.urgency is Urgency.ALWAYS

    def encode(self, value: object, *, enc_hook: Callable[[Any], Any] | None = None) -> bytes:
        """Encode `value` in the file's format. `enc_hook` converts the types that msgspec does not know."""
        if self.format is Format.JSON:
            return msgspec.json.encode(value, enc_hook=enc_hook)
        assert self.format is Format.MESSAGEPACK
        return msgspec.msgpack.encode(value, enc_hook=enc_hook)

    def decode(self, content: bytes, schema: type[T], *, dec_hook: Callable[[type, Any], Any] | None = None) -> T:
        """Decode content in the file's format. Raises msgspec.DecodeError if it does not match `schema`."""
        if self.format is Format.JSON:
            return msgspec.json.decode(content, type=schema, dec_hook=dec_hook)
        assert self.format is Format.MESSAGEPACK
        return msgspec.msgpack.decode(content, type=schema, dec_hook=dec_hook)

    @contextmanager
    def refusing_newer_format(self, directory: Path) -> Iterator[None]:
        """Raise NewerState if the block fails to decode the content of this file in `directory`.

        Content that cannot be decoded looks damaged, but its checksum shows that weavemesh wrote it. It therefore comes
        from a later release, and setting it aside like a damaged file would lose it.
        """
        try:
            yield
        except (msgspec.DecodeError, ValueError, UserError) as error:
            reason = error.sentence if isinstance(error, UserError) else error
            raise NewerState(self.path(directory), reason, otherwise=self.remedy_if_newer) from error
