"""`weavemesh help` explains a command or a problem code, or searches for a word."""

import difflib
import shutil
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
from weavemesh.cli.shared.corrections import correction
from weavemesh.cli.shared.help_search import Entry, Matches, search
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.plain_hosts import not_in_plugin
from weavemesh.cli.shared.result import Result, plain
from weavemesh.cli.shared.subjects import SUBJECTS
from weavemesh.config.options import FLAGS, flag_of

ALL_CODES = "problems"
_COLUMNS_MAX = 100
_SUGGESTIONS_MAX = 6
_MATCHES_MAX = 12
"""Maximum number of commands, of options and of problems that a search shows."""
_SUBJECT_WORDS = [word for subject in SUBJECTS for word in subject.words]
_OPTION_NAMES = [flag_of(name).removeprefix("--") for name in FLAGS]


def _topics(context: click.Context, _: click.Parameter, typed: str) -> list[str]:
    words, root = context.params["words"], _root(context)
    if not words:
        names = [ALL_CODES, *root.list_commands(context), *(code.name for code in all_codes())]
    else:
        group = root.get_command(context, words[0])
        names = group.list_commands(context) if isinstance(group, click.Group) and not words[1:] else []
    return sorted(name for name in names if name.startswith(typed))


@click.command(cls=Command, example="help mtu", needs_node=False, context_settings={"ignore_unknown_options": True})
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
    """Show help for a command or a problem code, or search for an option or a subject, such as mtu or docker.

    `help problems` lists all codes. This command needs neither root nor a running agent.
    """
    root, program = _root(context), context.obj.program
    path = [word for word in words if not word.startswith("-")]
    if not words or (path and path[0] in root.list_commands(context)):
        # click ends the program after it has printed the help.
        with suppress(click.exceptions.Exit):
            invocation = Invocation(program, lists_all_commands=lists_all)
            root.invoke(root.make_context(program.name, [*path, "--help"], obj=invocation))
        if len(words) == 1 and words[0] in _SUBJECT_WORDS:
            matches = search(words[0], root=context.find_root(), codes=_codes(program))
            print("", *_lines(matches._replace(commands=[]), program=program.name), sep="\n")
        return None
    if words[0] in HOST_COMMANDS:
        raise not_in_plugin(words[0])
    codes = _codes(program)
    if words == (ALL_CODES,):
        more = f"\n`{program.name} help CODE` says how to find the cause, and what to do."
        return plain(_texts(codes), [*(_paragraph(code.name, code.meaning) for code in codes), more])
    typed = "-".join(words)
    for code in codes:
        if code.name == typed.lower():
            paragraphs = [_paragraph(f"\n{heading}:", text) for heading, text in sections(code)]
            return plain(_texts([code]), [code.name, *paragraphs])
    return _search(context, words, codes)


def _search(context: click.Context, words: Sequence[str], codes: Sequence[Code]) -> Result:
    """Return what concerns the words. Raises UserError if they are another tool's command, or if nothing does."""
    root, program = _root(context), context.obj.program
    typed = "-".join(words)
    matches = search(typed, root=context.find_root(), codes=codes)
    is_ours = matches.subject is not None or any(option.name == typed.lstrip("-") for option in matches.options)
    if not is_ours and (answer := correction(root, program, words)):
        raise answer
    if not any(matches):
        topics = [*root.list_commands(context), *_SUBJECT_WORDS, *_OPTION_NAMES, *(code.name for code in codes)]
        raise _unknown(words, topics, program=program.name)
    return plain(_texts(matches.codes), _lines(matches, program=program.name))


def _codes(program: Program) -> list[Code]:
    return [on_node(code) if program.is_plugin or is_in_pod() else code for code in all_codes()]


def _texts(codes: Sequence[Code]) -> dict[str, dict[str, str]]:
    return {code.name: {"meaning": code.meaning, "cause": code.cause, "remedy": code.remedy} for code in codes}


def _lines(matches: Matches, *, program: str) -> list[str]:
    """Return the result of a search, with an empty line between its sections."""
    blocks = []
    if subject := matches.subject:
        blocks.append(_paragraph(f"About {subject.words[0]}:", f"{subject.text} See docs/{subject.page}."))
    problems = [Entry(f"{program} help {code.name}", code.meaning) for code in matches.codes]
    for heading, entries in (("Commands", matches.commands), ("Options", matches.options), ("Problems", problems)):
        paragraphs = [_paragraph(entry.title, entry.text, indent="  ") for entry in entries[:_MATCHES_MAX]]
        if more := entries[_MATCHES_MAX:]:
            paragraphs.append(f"  and {len(more)} more")
        if paragraphs:
            blocks.append("\n".join([f"{heading}:", *paragraphs]))
    return "\n\n".join(blocks).splitlines()


def _root(context: click.Context) -> click.Group:
    root = context.find_root().command
    assert isinstance(root, click.Group)
    return root


def on_node(code: Code) -> Code:
    """Return a copy of `code` whose remedy is adapted to Kubernetes."""
    if remedy := code.node_remedy:
        return replace(code, remedy=f"{remedy[0].upper()}{remedy[1:]}.")
    return replace(code, remedy=f"{code.remedy} On Kubernetes, {code.node_note}.") if code.node_note else code


def sections(code: Code) -> list[tuple[str, str]]:
    """Return the help for a problem code as (heading, text) pairs."""
    return [("What it means", code.meaning), ("How to find the cause", code.cause), ("What to do", code.remedy)]


def _paragraph(heading: str, text: str, *, indent: str = "") -> str:
    width = min(shutil.get_terminal_size().columns - 2, _COLUMNS_MAX) - len(indent)
    lines = textwrap.wrap(text, max(width - 2, 20), break_long_words=False, break_on_hyphens=False)
    return indent + f"\n{indent}  ".join([heading, *lines])


def _unknown(words: Sequence[str], topics: Sequence[str], *, program: str) -> UserError:
    typed = "-".join(words).lower()
    names = [ALL_CODES, *topics]
    near = dict.fromkeys(
        [*difflib.get_close_matches(typed, names, cutoff=0.75), *(name for name in names if typed in name)]
    )
    lists = f"`{program} help --all` lists the commands, and `{program} help {ALL_CODES}` the codes"
    return UserError(
        f"no command, option or problem mentions {' '.join(words)!r}",
        remedy=f"try `{program} help` with {' or '.join(list(near)[:_SUGGESTIONS_MAX])}" if near else lists,
        exit_status=2,
    )
