"""Assembles the parser from the modules of the commands, and lists the commands by group."""

import importlib
import re
import shutil
import textwrap
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from weavemesh import __version__
from weavemesh.cli.shared.command import EXIT_STATUSES, Command

GROUPS = {
    "setup": "set up a mesh",
    "diagnosis": "see its state, and find problems",
    "containers": "connect containers, and manage names and addresses",
    "traffic": "watch and restrict traffic",
    "kubernetes": "run on Kubernetes",
    "removal": "stop and remove",
}
"""The headings in `weavemesh --help`."""

_FIRST_HOSTS = """\
the first two hosts of a mesh:
  host1# weavemesh secret --write       # copy /etc/weavemesh/secret to host2
  host1# weavemesh up
  host2# weavemesh up host1
"""
_NAME_COLUMNS = 14


class Entry(NamedTuple):
    """A command in the list of all commands."""

    name: str
    summary: str
    group: str


def entries(names: Collection[str] | None = None) -> list[Entry]:
    """The commands with these names, or all, in the order of their groups.

    It reads the docstrings from the files. Importing all modules would take longer than the rest of `weavemesh --help`.
    """
    commands = []
    for path in sorted(Path(__file__).parent.glob("*.py")):
        name = path.stem.replace("_", "-")
        if names is None or name in names:
            docstring = path.read_text(encoding="utf-8").split('"""')[1]
            if group := re.search(r"^Group: (\w+)$", docstring, re.MULTILINE):
                title = docstring.splitlines()[0].removesuffix(".")
                commands.append(Entry(name, title[0].lower() + title[1:], group[1]))
    return sorted(commands, key=lambda entry: list(GROUPS).index(entry.group))


def parser(names: Collection[str] | None = None) -> Command:
    """The parser for the commands with these names, or for all. It imports only their modules."""
    top = _Top(prog="weavemesh", description="An encrypted mesh network between hosts and their containers.")
    top.has_commands(example="weavemesh status")
    top.add_argument("--version", action="version", version=f"weavemesh {__version__}")
    for entry in entries(names):
        module = importlib.import_module(f"weavemesh.cli.{entry.name.replace('-', '_')}")
        module.declare(top.add_command(entry.name, entry.summary))
    return top


class _Top(Command):
    def format_help(self) -> str:
        """Lists all commands, also those that this parser does not have."""
        lines, commands = [self.format_usage(), f"{self.description}"], entries()
        for group, heading in GROUPS.items():
            lines += ["", f"{heading}:", *(_row(name, summary) for name, summary, of in commands if of == group)]
        lines += ["", "options:", _row("-h, --help", "show this help message and exit")]
        lines += [_row("--version", "show the version and exit"), ""]
        lines += ["`weavemesh help COMMAND` explains one command, and `weavemesh help CODE` a problem.", ""]
        lines += ["exit status:", *(f"  {status}" for status in EXIT_STATUSES), "", _FIRST_HOSTS]
        return "\n".join(lines)


def _row(name: str, text: str) -> str:
    width = max(shutil.get_terminal_size().columns - 2, 2 * _NAME_COLUMNS)
    return textwrap.fill(
        text, width, initial_indent=f"  {name} ".ljust(_NAME_COLUMNS), subsequent_indent=" " * _NAME_COLUMNS
    )
