"""Finds and reads the file arguments of `weavemesh apply` and `weavemesh policy apply`, as kubectl does."""

import errno
import glob
import os
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.render import print_note
from weavemesh.policy.formats.file_syntax import ONLY_POLICIES
from weavemesh.policy.formats.files import PolicyFiles

_SUFFIXES = (".json", ".yaml", ".yml")
BYTES_MAX = 8 << 20
"""Maximum size of all files of one command. Even a large rendered Helm chart is only a few MiB."""
FILES_MAX = 5000
"""Maximum number of files of one command. It exceeds the number of policies that fit into a mesh file."""


def read_into(files: PolicyFiles, names: Sequence[str], *, is_recursive: bool) -> None:
    """Read the named local files into `files`, and print any notes about them.

    Raises UserError if no file is named, or if a file is unreadable or invalid.
    """
    if not names:
        raise UserError("no file is given", remedy="name one, or - for standard input", exit_status=2)
    paths = (file for given in names for file in _files(given, is_recursive=is_recursive, command=files.command))
    listed = [*islice(paths, FILES_MAX + 1)]
    if len(listed) > FILES_MAX:
        raise UserError(f"there are more than {FILES_MAX:,} files to read", remedy=ONLY_POLICIES)
    bytes_left = BYTES_MAX
    for name in dict.fromkeys(listed):
        content = _content(name, bytes_max=bytes_left)
        bytes_left -= len(content)
        text = user_text.decode_unicode(content, what=_display_name(name))
        _refuse_other_formats(text, name)
        files.add(text, name=_display_name(name))
    for note in files.notes():
        print_note(note)


def nothing_found(names: Sequence[str], *, what: str, is_recursive: bool, remedy: str) -> UserError:
    """Return the error to raise when none of the named files contains `what`."""
    if not is_recursive and any(map(os.path.isdir, names)):
        remedy = f"only files that end in {', '.join(_SUFFIXES)} are read, and subdirectories only with -R"
    return UserError(f"no {what} is in {', '.join(map(_display_name, names))}", remedy=remedy)


def _files(name: str, *, is_recursive: bool, command: str) -> Iterator[str]:
    """Expand a file, directory, glob or comma-separated list to file names, as `kubectl -f` does.

    Raises UserError for a URL, a Helm chart or an unreadable directory.
    """
    if "://" in name:
        raise UserError(f"{name} is not a file", remedy=f"run `curl -fsSL URL | {command} -`")
    if name == "-":
        yield name
    elif os.path.isdir(name):
        yield from _in_directory(name, is_recursive=is_recursive, command=command)
    elif not os.path.lexists(name) and (parts := name.split(",") if "," in name else sorted(glob.glob(name))):
        for part in parts:
            yield from _files(part, is_recursive=is_recursive, command=command)
    else:
        yield name


def _in_directory(top: str, *, is_recursive: bool, command: str) -> Iterator[str]:
    pending = [top]
    while pending:
        name = pending.pop()
        try:
            with os.scandir(name) as listing:
                entries = sorted(listing, key=lambda entry: entry.name)
        except OSError as error:
            raise _unreadable(name, error) from error
        if any(entry.name == "Chart.yaml" for entry in entries):
            raise UserError(f"{name} is a Helm chart", remedy=f"run `helm template {shlex.quote(name)} | {command} -`")
        for entry in entries:
            if os.path.splitext(entry.name)[1].lower() in _SUFFIXES and not os.path.isdir(entry):
                yield str(Path(entry))
        if is_recursive:
            pending += (str(Path(entry)) for entry in reversed(entries) if entry.is_dir(follow_symlinks=False))


def _refuse_other_formats(text: str, name: str) -> None:
    """Raise UserError for a file of Compose or wg-quick.

    This looks at the text, because the YAML parser would stumble over details of these files, and could quote a key.
    """
    lines = f"\n{text}"
    keys = set(re.findall(r"\n(services|include|policies|routes|resolvers|kind) *:", lines))
    if keys & {"services", "include"} and not keys & {"policies", "routes", "resolvers", "kind"}:
        has_default_name = re.fullmatch(r"-|(docker-)?compose(\.override)?\.ya?ml", name)
        command = "weavemesh compose" if has_default_name else shlex.join(["weavemesh", "compose", "-f", name])
        raise UserError(
            f"{_display_name(name)} is a Compose file, which describes services and not the mesh",
            remedy=f"run `{command}` to prepare the project, or `{command} --policies` to print its policies",
        )
    if "\n[Interface]" in lines:
        raise UserError(
            f"{_display_name(name)} is a WireGuard configuration, but the agent generates its own",
            remedy="to connect a machine that runs only WireGuard, run `weavemesh device add NAME`",
        )


def _content(name: str, *, bytes_max: int) -> bytes:
    """Return the bytes of a file, or of standard input for "-". Raises UserError if it is unreadable or too large."""
    try:
        return user_text.standard_input(bytes_max) if name == "-" else user_text.file_content(name, bytes_max=bytes_max)
    except OSError as error:
        if error.errno != errno.EFBIG:
            raise _unreadable(name, error) from error
        subject = _display_name(name) if bytes_max == BYTES_MAX else f"with {_display_name(name)}, the input"
        raise UserError(f"{subject} is larger than {BYTES_MAX >> 20} MiB", remedy=ONLY_POLICIES) from error


def _display_name(name: str) -> str:
    return "standard input" if name == "-" else name


def _unreadable(name: str, error: OSError) -> UserError:
    remedy = "run this as a user who may read it" if isinstance(error, PermissionError) else "check its name"
    return UserError(f"{_display_name(name)} cannot be read: {error.strerror}", remedy=remedy)
