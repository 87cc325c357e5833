"""Shell completion. click finds the parameter under the cursor and calls one of the completers in this module."""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Literal

import click
from click.shell_completion import ShellComplete
from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.request import AnswerT, ContentT, Request
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.mesh.directory.requests import NAMES
from weavemesh.operations.remote.hosts import ALL
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.requests import BRIEF, STATUS

REQUEST_TIMEOUT_S: Final = 1.0
"""Timeout for a completion request to the agent. It is short because the shell blocks while it waits."""
_SHELL_SAFE_NAME: Final = re.compile(r"\w[\w.:/-]*", re.ASCII)
"""Matches names without shell metacharacters. Only these are offered, because other hosts choose the names."""

Completer = Callable[[click.Context, click.Parameter, str], list[str]]
FILES: Final = click.Path().shell_complete
DIRECTORIES: Final = click.Path(file_okay=False).shell_complete


def candidates(
    root: click.Command, program: Program, words: Sequence[str]
) -> tuple[Literal["words", "files", "folders"], list[str]]:
    """Return the kind of completion for the last word, and the candidates.

    Each candidate is a word, optionally followed by a tab and a description. For "files" and "folders" the list is
    empty, because the shell completes paths itself.
    """
    *before, typed = words or [""]
    items = ShellComplete(root, {"obj": Invocation(program)}, program.name, "").get_completions(before, typed)
    if any(item.type != "plain" for item in items):
        return "files" if items[0].type == "file" else "folders", []
    flag = "".join(typed.partition("=")[:2]) if typed.startswith("--") and "=" in typed else ""
    return "words", [f"{flag}{item.value}\t{item.help or ''}".rstrip() for item in items]


def ask(cli: Invocation, request: Request[ContentT, AnswerT], content: ContentT | None = None) -> AnswerT:
    return cli.agent(timeout_s=0).ask(replace(request, timeout_s=REQUEST_TIMEOUT_S), content)


def from_agent(names: Callable[[Invocation], Iterable[str]]) -> Completer:
    """Return a shell completer that calls `names` to fetch its candidates from the agent.

    The completer offers nothing if the agent does not respond.
    """

    def complete(context: click.Context, _: click.Parameter, typed: str) -> list[str]:
        try:
            return sorted(
                {name for name in names(context.obj) if name.startswith(typed) and _SHELL_SAFE_NAME.fullmatch(name)}
            )
        except (UserError, OSError):
            return []

    return complete


def _in_directory(*kinds: str) -> Completer:
    return from_agent(
        lambda cli: (
            f"{name.namespace}/{name.name}".removeprefix("/")
            for name in ask(cli, NAMES)
            if not kinds or name.kind in kinds
        )
    )


def _host_names(cli: Invocation) -> list[str]:
    report = ask(cli, STATUS, BRIEF)
    departed = departed_peers(report.peers, report.ipam)
    return [peer.nickname or peer.name for peer in report.peers if peer.name not in departed]


HOSTS: Final = from_agent(_host_names)
PODS: Final = _in_directory("pod", "container")
ALL_NAMES: Final = _in_directory()


def host_list(context: click.Context, parameter: click.Parameter, typed: str) -> list[str]:
    """Complete the last name in the comma-separated host list of `--on`."""
    earlier, comma, last = typed.rpartition(",")
    names = [name for name in HOSTS(context, parameter, last) if name not in earlier.split(",")]
    if not earlier and ALL.startswith(last):
        names.insert(0, ALL)
    return [earlier + comma + name for name in names]
