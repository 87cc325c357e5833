"""`weavemesh policy`: network policies on hosts without Kubernetes."""

import argparse
import glob
import os
from pathlib import Path

from tabulate import tabulate

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.output import agent_of, print_json, print_note, print_sentences
from weavemesh.policy.requests import APPLY, DELETE, POLICIES, ApplyRequest, DeleteRequest

_SUFFIXES = (".json", ".yaml", ".yml")
_FILE_BYTES_MAX = 64 << 20
"""All objects of a large Helm chart have some MiB."""
_SOURCES = {"local": "this host", "kubernetes": "Kubernetes"}


def apply(arguments: argparse.Namespace) -> int:
    """Add or replace the policies of some files, all or none."""
    from weavemesh.policy.files import PolicyFiles  # not at the top: YAML takes 20 ms to load

    names = [*arguments.files, *(arguments.filename or ())]
    if not names:
        raise UserError("no file is given", remedy="name one, or - for standard input", exit_status=2)
    found = PolicyFiles()
    for name in dict.fromkeys(file for given in names for file in _files(given, is_recursive=arguments.recursive)):
        found.add(_text(name), name=_shown(name))
    for note in found.notes():
        print_note(note)
    if not found.documents:
        has_folder = not arguments.recursive and any(map(os.path.isdir, names))
        raise UserError(
            f"no network policy is in {', '.join(map(_shown, names))}",
            remedy=f"only files that end in {', '.join(_SUFFIXES)} are read, and inner folders only with -R"
            if has_folder
            else "see `weavemesh policy apply --help`",
        )
    applied = agent_of(arguments).ask(APPLY, ApplyRequest(documents=tuple(found.documents)))
    if arguments.json:
        print_json(applied)
    else:
        print_sentences([f"policy/{name} {outcome}" for name, outcome in applied.policies.items()], as_json=False)
    return 0


def delete(arguments: argparse.Namespace) -> int:
    """Delete policies that were applied on this host."""
    request = DeleteRequest(names=tuple(arguments.names))
    changed = agent_of(arguments).ask(DELETE, request)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def list_policies(arguments: argparse.Namespace) -> int:
    """List the policies that count on this host."""
    policies = agent_of(arguments).ask(POLICIES)
    if arguments.json:
        print_json(policies)
    elif policies:
        rows = [
            (printable(one.name), printable(one.selects), one.pods, _SOURCES.get(one.source) or printable(one.source))
            for one in policies
        ]
        print(tabulate(rows, headers=["NAME", "SELECTS", "PODS HERE", "APPLIED ON"], tablefmt="plain"))
    else:
        print_note("no network policy counts on this host; `weavemesh policy apply FILE` adds one")
    return 0


def _files(name: str, *, is_recursive: bool) -> list[str]:
    """The files that kubectl reads for this argument of `-f`. UserError."""
    if "://" in name:
        raise UserError(f"{name} is not a file", remedy="run `curl -fsSL URL | weavemesh policy apply -`")
    if name == "-" or os.path.isfile(name):
        return [name]
    if os.path.isdir(name):
        folder = Path(name)
        if (folder / "Chart.yaml").exists():
            raise UserError(f"{name} is a Helm chart", remedy=f"run `helm template {name} | weavemesh policy apply -`")
        try:
            entries = sorted(folder.iterdir())
        except OSError as error:
            raise _unreadable(name, error) from error
        files = [str(path) for path in entries if path.suffix.lower() in _SUFFIXES and not path.is_dir()]
        inner = [str(path) for path in entries if is_recursive and path.is_dir() and not path.is_symlink()]
        return files + [file for path in inner for file in _files(path, is_recursive=True)]
    if not os.path.exists(name) and (parts := name.split(",") if "," in name else sorted(glob.glob(name))):
        return [file for part in parts for file in _files(part, is_recursive=is_recursive)]
    return [name]


def _text(name: str) -> str:
    """UserError."""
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
            f"{_shown(name)} is larger than {_FILE_BYTES_MAX >> 20} MiB", remedy="check that this is the right file"
        )
    return user_text.decode(content, what=_shown(name))


def _shown(name: str) -> str:
    return "standard input" if name == "-" else name


def _unreadable(name: str, error: OSError) -> UserError:
    remedy = "run this as a user who may read it" if isinstance(error, PermissionError) else "check its name"
    return UserError(f"{_shown(name)} cannot be read: {error.strerror}", remedy=remedy)
