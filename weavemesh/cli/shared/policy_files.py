"""Finds and reads the file arguments of `weavemesh apply` and `weavemesh policy apply`, as kubectl does."""

import glob
import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.render import print_note
from weavemesh.policy.formats.files import PolicyFiles

_SUFFIXES = (".json", ".yaml", ".yml")
_FILE_BYTES_MAX = 64 << 20
"""Maximum size of an input file. Even a large rendered Helm chart is only a few MiB."""


def read_into(files: PolicyFiles, names: Sequence[str], *, is_recursive: bool) -> None:
    """Read the named local files into `files`, and print any notes about them.

    Raises UserError if no file is named, or if a file is unreadable or invalid.
    """
    if not names:
        raise UserError("no file is given", remedy="name one, or - for standard input", exit_status=2)
    paths = (file for given in names for file in _files(given, is_recursive=is_recursive, command=files.command))
    for name in dict.fromkeys(paths):
        text = _text(name)
        _refuse_other_formats(text, name)
        files.add(text, name=_display_name(name))
    for note in files.notes():
        print_note(note)


def nothing_found(names: Sequence[str], *, what: str, is_recursive: bool, remedy: str) -> UserError:
    """Return the error to raise when none of the named files contains `what`."""
    if not is_recursive and any(map(os.path.isdir, names)):
        remedy = f"only files that end in {', '.join(_SUFFIXES)} are read, and subdirectories only with -R"
    return UserError(f"no {what} is in {', '.join(map(_display_name, names))}", remedy=remedy)


def _files(name: str, *, is_recursive: bool, command: str) -> list[str]:
    """Expand a file, directory, glob or comma-separated list to file names, as `kubectl -f` does.

    Raises UserError for a URL, a Helm chart or an unreadable directory.
    """
    if "://" in name:
        raise UserError(f"{name} is not a file", remedy=f"run `curl -fsSL URL | {command} -`")
    if name == "-" or os.path.isfile(name):
        return [name]
    if os.path.isdir(name):
        folder = Path(name)
        if (folder / "Chart.yaml").exists():
            raise UserError(f"{name} is a Helm chart", remedy=f"run `helm template {shlex.quote(name)} | {command} -`")
        try:
            entries = sorted(folder.iterdir())
        except OSError as error:
            raise _unreadable(name, error) from error
        files = [str(path) for path in entries if path.suffix.lower() in _SUFFIXES and not path.is_dir()]
        inner = [str(path) for path in entries if is_recursive and path.is_dir() and not path.is_symlink()]
        return files + [file for path in inner for file in _files(path, is_recursive=True, command=command)]
    if not os.path.exists(name) and (parts := name.split(",") if "," in name else sorted(glob.glob(name))):
        return [file for part in parts for file in _files(part, is_recursive=is_recursive, command=command)]
    return [name]


def _refuse_other_formats(text: str, name: str) -> None:
    """Raise UserError for a file of Compose or wg-quick.

    This looks at the text, because the YAML parser would stumble over details of these files, and could quote a key.
    """
    keys = set(re.findall(r"(?m)^(\w+) *:", text))
    if keys & {"services", "include"} and not keys & {"policies", "routes", "resolvers", "kind"}:
        has_default_name = re.fullmatch(r"-|(docker-)?compose(\.override)?\.ya?ml", name)
        command = "weavemesh compose" if has_default_name else shlex.join(["weavemesh", "compose", "-f", name])
        raise UserError(
            f"{_display_name(name)} is a Compose file, which describes services and not the mesh",
            remedy=f"run `{command}` to prepare the project, or `{command} --policies` to print its policies",
        )
    if re.search(r"(?m)^\[Interface\]", text):
        raise UserError(
            f"{_display_name(name)} is a WireGuard configuration, but the agent generates its own",
            remedy="to connect a machine that runs only WireGuard, run `weavemesh device add NAME`",
        )


def _text(name: str) -> str:
    """Return the text of a file, or of standard input for "-". Raises UserError if it is unreadable, huge or binary."""
    try:
        if name == "-":
            content = user_text.standard_input(_FILE_BYTES_MAX + 1)
        else:
            with open(name, "rb") as file:
                content = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise _unreadable(name, error) from error
    if len(content) > _FILE_BYTES_MAX:
        raise UserError(
            f"{_display_name(name)} is larger than {_FILE_BYTES_MAX >> 20} MiB",
            remedy="check that this is the right file",
        )
    return user_text.decode_unicode(content, what=_display_name(name))


def _display_name(name: str) -> str:
    return "standard input" if name == "-" else name


def _unreadable(name: str, error: OSError) -> UserError:
    remedy = "run this as a user who may read it" if isinstance(error, PermissionError) else "check its name"
    return UserError(f"{_display_name(name)} cannot be read: {error.strerror}", remedy=remedy)
