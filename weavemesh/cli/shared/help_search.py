"""Finds the commands, options and problems that concern a word, for `weavemesh help WORD`."""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import click

from weavemesh.base import node_remedies
from weavemesh.base.own_pod import is_in_pod
from weavemesh.base.problem import Code
from weavemesh.cli.shared.command import SectionOption
from weavemesh.cli.shared.subjects import SUBJECTS, Subject
from weavemesh.config.options import FLAGS, TYPES, flag_of, variable


class Entry(NamedTuple):
    title: str
    text: str

    @property
    def name(self) -> str:
        """The title of a problem, or an option without its command and its value."""
        return self.title.rpartition("--")[2].split()[0]


class Matches(NamedTuple):
    subject: Subject | None
    commands: list[Entry]
    options: list[Entry]
    codes: list[Code]


def search(typed: str, *, root: click.Context, codes: Sequence[Code]) -> Matches:
    """Return all that mentions a word, which can also be written as an option or a variable."""
    word = typed.lower().removeprefix("weavemesh_").lstrip("-").replace("_", "-")
    subject = next((subject for subject in SUBJECTS if word in subject.words), None)
    if subject is not None:
        word = subject.words[0]
    contexts = list(_commands(root))
    commands = [Entry(context.command_path, context.command.get_short_help_str(200)) for context in contexts]
    options = [
        *_agent_options(is_plugin=root.obj.program.is_plugin),
        *(entry for context in contexts for entry in _own_options(context)),
    ]
    problems = _best(word, [Entry(code.name, code.meaning) for code in codes])
    return Matches(
        subject,
        commands=[entry for entry in commands if _mentions(" ".join(entry), word)],
        options=_best(word, options),
        codes=[code for code in codes if Entry(code.name, code.meaning) in problems],
    )


def _mentions(text: str, word: str) -> bool:
    """Return whether the text has the word, in the singular or plural. Hyphens and spaces count as the same."""
    stem = re.sub(r"(ies|y|s)$", "", word) if len(word) > len("dns") else word
    pattern = "[- ]".join(map(re.escape, stem.split("-")))
    return bool(word) and re.search(rf"(?i)\b{pattern}(ies|y|s)?\b", text) is not None


def _best(word: str, entries: Sequence[Entry]) -> list[Entry]:
    """Return the entries that have the word in their name, or if there are none, in their text."""
    named = [entry for entry in entries if _mentions(entry.name, word)]
    return named or [entry for entry in entries if _mentions(entry.text, word)]


def _commands(context: click.Context) -> Iterator[click.Context]:
    """Yield a context for each command below a group."""
    group = context.command
    assert isinstance(group, click.Group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        # Only weavemesh's own pods run `kubernetes`, and the text of `help` has examples of unrelated subjects.
        if command is None or name in ("kubernetes", "help"):
            continue
        inner = click.Context(command, parent=context, info_name=name)
        yield from _commands(inner) if isinstance(command, click.Group) else [inner]


def _agent_options(*, is_plugin: bool) -> Iterator[Entry]:
    for name, flag in FLAGS.items():
        value = "" if TYPES[name] is bool else f" {flag.metavar or name.upper()}"
        if is_plugin or is_in_pod():
            yield Entry(flag_of(name) + value, f"{flag.help}; {node_remedies.option(flag_of(name)[2:])}")
        else:
            yield Entry(f"weavemesh set {flag_of(name)}{value}", f"{flag.help}; also for `up`, or as {variable(name)}")


def _own_options(context: click.Context) -> Iterator[Entry]:
    """Yield the options of a command, except the agent's options and those that all commands have."""
    for option in context.command.params:
        is_own = option.expose_value and not isinstance(option, SectionOption)
        if is_own and isinstance(option, click.Option) and not option.hidden:
            value = "" if option.is_flag else f" {option.make_metavar(context)}"
            yield Entry(f"{context.command_path} {max(option.opts, key=len)}{value}", option.help or "")
