"""Rewords click's usage errors, so that each says what the command expects. None of them quotes a value."""

from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from typing import Final

import click

from weavemesh.base.errors import UserError
from weavemesh.cli.shared.command import Command, options_of
from weavemesh.config import node_options

_SIMILARITY_MIN: Final = 0.7
"""Accepts two swapped letters in a word of four. With click's threshold, `restart` would be taken for `reset`."""
_LISTED_MAX: Final = 6
"""Maximum number of commands or options that an error lists as the alternatives."""
_COMMON_FLAGS: Final = ("--json", "--run-dir", "--on", "--help")


def usage_error(error: click.UsageError, *, program: str) -> UserError:
    """Return the error to print for a command line that the parser has refused."""
    context = error.ctx
    if context is None:
        return UserError(error.format_message().rstrip("."), remedy=f"see `{program} --help`", exit_status=2)
    remedy = f"see `{context.command_path} --help`"
    if isinstance(error, click.NoSuchOption) and context.command.name == "manifest":
        name = error.option_name.removeprefix("--").replace("-", "_")
        if reason := (node_options.REFUSED | node_options.IGNORED).get(name):
            return UserError(f"{error.option_name} is refused: {reason}", remedy="leave it out", exit_status=2)
    if isinstance(error, click.MissingParameter) and isinstance(context.command, Command):
        example = context.command.example.splitlines()[0]
        remedy = f"write it like `{program} {example}`; {remedy}"
    return UserError(_sentence(error, context), remedy=remedy, exit_status=2)


def similar(word: str, candidates: Iterable[str]) -> list[str]:
    """Return the candidates of which the word may be a misspelling. Leading dashes do not count."""
    by_name = {candidate.lstrip("-"): candidate for candidate in candidates}
    names = get_close_matches(word.lstrip("-").lower(), by_name, cutoff=_SIMILARITY_MIN)
    return [by_name[name] for name in names]


def _sentence(error: click.UsageError, context: click.Context) -> str:
    command, path = context.command, context.command_path
    if isinstance(error, click.NoSuchOption):
        flags = [flag for flag, option in options_of(context).items() if flag.startswith("--") and not option.hidden]
        own = [flag for flag in flags if flag not in _COMMON_FLAGS]
        meant = similar(error.option_name, set(flags) - {error.option_name})
        return f"`{path}` has no option {error.option_name}{alternatives(meant, among=own)}"
    if isinstance(command, click.Group):
        names = command.list_commands(context)
        if isinstance(error, click.NoSuchCommand):
            meant = similar(error.command_name, names)
            return f"`{path}` has no command {error.command_name!r}{alternatives(meant, among=names)}"
        if context.parent is not None and error.message == "Missing command.":
            return f"`{path}` needs a command: {_either(names)}"
    if isinstance(error, click.BadParameter) and error.param is not None:
        return _about_parameter(error, error.param, context)
    return error.format_message().rstrip(".")


def _about_parameter(error: click.BadParameter, parameter: click.Parameter, context: click.Context) -> str:
    is_option = isinstance(parameter, click.Option)
    name = parameter.opts[-1] if is_option else parameter.make_metavar(context)
    if name.startswith("[") and name.endswith("]"):
        name = name[1:-1]
    if isinstance(parameter.type, click.Choice):
        choices = _either([repr(choice) for choice in parameter.type.choices])
        return f"{name if is_option else f'`{context.command_path}`'} expects {choices}"
    if isinstance(error, click.MissingParameter):
        return f"{name} is missing"
    return f"invalid value for {name}: {error.message.rstrip('.')}"


def alternatives(meant: Sequence[str], *, among: Sequence[str] = ()) -> str:
    """Return a remark that names the similar words, or else all valid words if they are few."""
    if meant:
        return f" (did you mean {_either([f'`{word}`' for word in meant])}?)"
    if 0 < len(among) <= _LISTED_MAX:
        return f" (it has {', '.join(among)})"
    return ""


def _either(words: Sequence[str]) -> str:
    return " or ".join(filter(None, [", ".join(words[:-1]), words[-1]]))
