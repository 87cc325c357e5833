"""`weavemesh help` explains a command or a problem code."""

import shutil
import string
import textwrap
from collections.abc import Sequence
from contextlib import suppress

import click
from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import is_in_pod
from weavemesh.base.problem import Code, all_codes
from weavemesh.cli.commands import HOST_COMMANDS
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.plain_hosts import not_in_plugin
from weavemesh.cli.shared.result import Result, plain
from weavemesh.cli.shared.usage_errors import alternatives, similar

ALL_CODES = "problems"
_COLUMNS_MAX = 100


def _topics(context: click.Context, _: click.Parameter, typed: str) -> list[str]:
    words, root = context.params["words"], _root(context)
    if not words:
        names = [ALL_CODES, *root.list_commands(context), *(code.name for code in all_codes())]
    else:
        group = root.get_command(context, words[0])
        names = group.list_commands(context) if isinstance(group, click.Group) and not words[1:] else []
    return sorted(name for name in names if name.startswith(typed))


@click.command(cls=Command, example="help udp-blocked", needs_node=False)
@click.argument(
    "words",
    nargs=-1,
    metavar="[COMMAND|CODE|WORD]",
    help="what to explain (default: list the common commands)",
    shell_complete=_topics,
)
@click.option("--all", "lists_all", is_flag=True, help="list all commands")
@click.pass_context
def help(context: click.Context, words: tuple[str, ...], *, lists_all: bool) -> Result | None:
    """Show help for a command or a problem code.

    `help problems` lists all codes, and another word, such as mtu or docker, lists those that mention it. This command
    needs neither root nor a running agent.
    """
    root, program = _root(context), context.obj.program
    commands = root.list_commands(context)
    if not words or words[0] in commands:
        # click ends the program after it has printed the help.
        with suppress(click.exceptions.Exit):
            invocation = Invocation(program, lists_all_commands=lists_all)
            root.invoke(root.make_context(program.name, [*words, "--help"], obj=invocation))
        return None
    if words[0] in HOST_COMMANDS:
        raise not_in_plugin(words[0])
    typed, codes = "-".join(words).lower(), _codes(program)
    for code in codes:
        if code.name == typed:
            paragraphs = [_paragraph(f"\n{heading}:", text) for heading, text in sections(code)]
            return plain(_texts([code]), [code.name, *paragraphs])
    if listed := [code for code in codes if typed == ALL_CODES or typed in _words(code)]:
        more = f"\n`{program.name} help CODE` says how to find the cause, and what to do."
        return plain(_texts(listed), [*(_paragraph(code.name, code.meaning) for code in listed), more])
    meant = similar(typed, [ALL_CODES, *commands, *(code.name for code in codes)])
    raise UserError(
        f"there is no command or problem {' '.join(words)!r}{alternatives(meant)}",
        remedy=f"`{program.name} help --all` lists the commands, and `{program.name} help {ALL_CODES}` the codes",
        exit_status=2,
    )


def _codes(program: Program) -> list[Code]:
    return [on_node(code) if program.is_plugin or is_in_pod() else code for code in all_codes()]


def _words(code: Code) -> list[str]:
    return [word.strip(string.punctuation) for word in f"{code.name} {code.meaning}".lower().replace("-", " ").split()]


def _texts(codes: Sequence[Code]) -> dict[str, dict[str, str]]:
    return {code.name: {"meaning": code.meaning, "cause": code.cause, "remedy": code.remedy} for code in codes}


def _root(context: click.Context) -> click.Group:
    root = context.find_root().command
    assert isinstance(root, click.Group)
    return root


def on_node(code: Code) -> Code:
    """Return a copy of `code` whose remedy is adapted to Kubernetes."""
    if remedy := code.node_remedy or code.node_help:
        return replace(code, remedy=f"{remedy[0].upper()}{remedy[1:]}.")
    return replace(code, remedy=f"{code.remedy} On Kubernetes, {code.node_note}.") if code.node_note else code


def sections(code: Code) -> list[tuple[str, str]]:
    """Return the help for a problem code as (heading, text) pairs."""
    return [("What it means", code.meaning), ("How to find the cause", code.cause), ("What to do", code.remedy)]


def _paragraph(heading: str, text: str) -> str:
    width = min(shutil.get_terminal_size().columns - 2, _COLUMNS_MAX)
    lines = textwrap.wrap(text, max(width - 2, 20), break_long_words=False, break_on_hyphens=False)
    return "\n  ".join([heading, *lines])
