"""Reads and updates the options file, which has the format of EnvironmentFile= in systemd.exec(5).

systemd skips lines that begin with a byte order mark or with `export`, and ignores UTF-16 files entirely. The agent
would then start without those options and might create a separate mesh, so the agent also parses the file itself.
"""

import errno
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import make_directory, write_private
from weavemesh.base.problem import Problem
from weavemesh.config import codes, environment_file
from weavemesh.config.options import Options, variable

PATH: Final = Path("/etc/weavemesh/options")
BYTES_MAX: Final = 256 * 1024
"""Maximum size of the file. The kernel passes no variable of more than half of this to a process."""


def required_variables(*, is_passed_on: bool = False) -> dict[str, str]:
    """Return the variables of the file, if it exists. Raises UserError if it cannot be read, or is not text.

    `is_passed_on` is True for a service. It needs no permission to read the file, because systemd does that.
    """
    try:
        content = _content(PATH)
    except OSError as error:
        if isinstance(error, FileNotFoundError) or (is_passed_on and isinstance(error, PermissionError)):
            return {}
        raise UserError(f"cannot read {PATH}: {error.strerror}", remedy="restore it, or remove it") from error
    return environment_file.parse(user_text.decode(content, what=str(PATH)))


def _content(path: Path) -> bytes:
    """Return the file's bytes. Raises UserError if there are too many, and OSError if it cannot be read."""
    try:
        return user_text.file_content(path, bytes_max=BYTES_MAX)
    except OSError as error:
        if error.errno == errno.EFBIG:
            raise UserError(f"cannot read {path}: {error.strerror}", remedy="keep only the options in it") from error
        raise


def is_read_only(path: Path) -> bool:
    return path.exists() and not os.access(path, os.W_OK)


def variables(path: Path | None = None) -> dict[str, str]:
    """Return the variables that the options file sets, or an empty dict if it cannot be read."""
    try:
        return read(path or PATH)
    except UserError:
        return {}


def read(path: Path) -> dict[str, str]:
    """Return the variables that the file sets, or an empty dict if it cannot be opened.

    Raises UserError if it is not a text file.
    """
    return environment_file.parse(text_of(path))


def text_of(path: Path) -> str:
    """Return the file's text, which is empty if it cannot be opened. Raises UserError if it is not a text file."""
    try:
        return user_text.decode(_content(path), what=str(path))
    except OSError:
        return ""


def faults(path: Path, *, with_harmless: bool = False) -> list[Problem]:
    """Return what is wrong with the file's syntax and names. Raises UserError if it is not a text file.

    None of this stops the agent. An unknown variable, for one, may be meant for a later release.
    """
    text = text_of(path)
    found = [
        codes.OPTIONS_INVALID(
            f"{f'{finding.name} in ' if finding.name else ''}line {finding.line} of {path} {finding.what}",
            remedy=finding.remedy,
            subject=finding.name,
        )
        for finding in environment_file.findings(text)
        if with_harmless or not finding.is_harmless
    ]
    if with_harmless and text and _content(path) != text.encode():
        sentence = f"{path} has Windows line endings (CRLF), a byte order mark or an encoding other than UTF-8"
        found.append(codes.OPTIONS_INVALID(sentence, remedy="weavemesh reads it, and converts it at the next change"))
    return found


def updated_text(options: Options, *, path: Path, unset: Iterable[str] = ()) -> str:
    """Return the text that `update` would write. Raises UserError if the result would not mean what it should."""
    values, removed = options.variables(), set(map(variable, unset))
    before = text_of(path)
    text = environment_file.edited(before, values, removed=removed)
    others = environment_file.parse(environment_file.edited(before, {}, removed={*removed, *values}))
    if environment_file.parse(text) != others | values:
        raise UserError(f"{path} has an unclosed quote, or ends with a backslash", remedy="correct that first")
    return text


def update(options: Options, *, path: Path | None = None, unset: Iterable[str] = ()) -> None:
    """Set `options` in the file and remove the options named in `unset`, preserving all other text.

    A file that needs no change may be read-only. Raises UserError if the file is not text or cannot be written.
    """
    path = path or PATH
    text = updated_text(options, path=path, unset=unset)
    if environment_file.parse(text) != read(path):
        if is_read_only(path):
            raise UserError(f"{path} is read-only", remedy="change it where it is managed, or make it writable")
        make_directory(path.parent, mode=0o755)
        write_private(path.resolve() if path.is_file() else path, text.encode(), overwrite=True)
