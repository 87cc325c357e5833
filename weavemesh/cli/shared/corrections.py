"""Finds the command that the user meant by a line that has failed. It is only printed, and never run.

A line can have several slips, and a fix for one of them alone would just lead to the next error. So this module
translates the line with the rules of `other_tools`, and then repairs one error of the real parser after another. It
offers a command only if the parser accepts it.
"""

import re
import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

import click

from weavemesh.base.errors import UserError
from weavemesh.base.pasted_secrets import redacted, secret_prefix
from weavemesh.cli.shared.command import ExtraArguments, FlagWithValue, options_of
from weavemesh.cli.shared.interface_address import ipv4_address_of
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.other_tools import OTHER_PROGRAMS, Advice, translate
from weavemesh.cli.shared.usage_errors import usage_error
from weavemesh.config.options import FLAGS, NO, YES

_REPAIRS_MAX: Final = 8
_SYNONYMS: Final = (
    ("list", "ls", "show", "get", "status"),
    ("remove", "delete", "uninstall", "rm", "del"),
    ("add", "create", "apply", "install", "new"),
)
"""Words for the same subcommand. No group of commands has two words of the same line."""
_OUR_OPTIONS: Final = {
    "--all": ("-a", "-A", "--all-namespaces"),
    "--follow": ("-f", "-w", "--watch"),
    "--details": ("-d", "-v", "--verbose"),
    "--yes": ("-y",),
    "--namespace": ("-n",),
    "--label": ("-l", "--tag"),
    "--nickname": ("--hostname", "--name", "--node-name"),
    "--advertise": ("--public-ip", "--node-ip", "--advertise-addr", "--advertise-address", "--endpoint"),
    "--interface": ("--iface", "--flannel-iface", "--interface-name"),
    "--port": ("--listen-port", "--wireguard-port"),
    "--ipalloc-range": ("--pod-cidr", "--pod-network-cidr", "--cluster-cidr", "--subnet", "--cidr"),
    "--expires": ("--ttl", "--expiration", "--expiry"),
    "--via": ("--gateway", "--gw"),
    "--address": ("--ip",),
}
"""What other tools call our options. An entry applies only to the commands that have that option."""
_SECRETS: Final = {
    "wm1": ("the cluster secret", "write it to /etc/weavemesh/secret, where only root can read it"),
    "wma1private": ("the private admin key", "keep it in a file, and name that file with --key"),
}
_SHELL_OPERATORS: Final = ("&&", ">")


class _Refusal(NamedTuple):
    """An error of the parser, and where in the line it occurred."""

    error: click.UsageError
    context: click.Context
    path: list[str]
    """The words that name the command or group which has refused the rest."""
    rest: list[str]


class _Repair(NamedTuple):
    rest: list[str]
    """Replaces the words after the path."""
    reason: str


def correction(
    root: click.Group, program: Program, words: Sequence[str], *, failure: UserError | None = None
) -> UserError | None:
    """Return an error that explains the slip in a command line, or None if it has no known slip.

    `failure` is the command's own error, or None if the parser has refused the line.
    """
    status = failure.exit_status if failure else 2
    own, common = _split_common_options(_without_invitations(words), program)
    is_local = not any(word.partition("=")[0] == "--on" for word in common)
    translation = translate(own, was_parsed=failure is not None)
    if isinstance(translation, Advice):
        # This advice names commands for plain hosts.
        answer = UserError(translation.reason, remedy=translation.remedy, exit_status=status)
        return None if program.is_plugin else answer
    own, reasons = translation
    if failure is None and (prefix := secret_prefix(" ".join(own))) in _SECRETS:
        what, remedy = _SECRETS[prefix]
        return UserError(f"{what} never belongs on a command line", remedy=remedy, exit_status=status)
    if own and own[0] in OTHER_PROGRAMS and reasons:
        place = "" if is_local else " on that host"
        answer = UserError(
            _joined(reasons), remedy=f"type `{shlex.join(map(_without_password, own))}`{place}", exit_status=status
        )
        return None if program.is_plugin else answer

    refusal = None
    if failure is None or reasons:
        own, refusal = _repaired(root, program, own, reasons)
    if advertised := _advertise_interface(own, is_local=is_local):
        own = advertised.rest
        reasons.append(advertised.reason)
    if not reasons:
        return None
    if refusal is None:
        command = _command_line(program, own, common)
        return UserError(_joined(reasons), remedy=f"type `{command}`", exit_status=status)
    if not refusal.path:
        return None
    remaining = usage_error(refusal.error, program=program.name)
    return UserError(f"{_joined(reasons)}, but {remaining.sentence}", remedy=remaining.remedy, exit_status=status)


def _without_invitations(words: Sequence[str]) -> list[str]:
    """Replace each invitation with a placeholder, and likewise a key of Tailscale that was given in its place."""
    return [
        "INVITATION"
        if previous == "--invitation" and not word.startswith("-")
        else re.sub(r"(?is)(wmi1-|tskey-|(?<=^--invitation=)).+", "INVITATION", word)
        for previous, word in pairwise(["", *words])
    ]


def _split_common_options(words: Sequence[str], program: Program) -> tuple[list[str], list[str]]:
    """Separate the options that choose the agent and the output format. They can stand anywhere in a line."""
    with_value = ["--on", "--run-dir", *(flag for option in program.options for flag in option.opts)]
    own: list[str] = []
    common: list[str] = []
    for previous, word in pairwise(["", *words]):
        # The parser refuses --run-dir before the command, so it stays there for a repair.
        is_misplaced = not own and word.partition("=")[0] == "--run-dir"
        is_value = previous in with_value and common[-1:] == [previous]
        is_option = word == "--json" or word.partition("=")[0] in with_value
        if is_value or (is_option and not is_misplaced and "--" not in own):
            common.append(word)
        else:
            own.append(word)
    return own, common


def _repaired(
    root: click.Group, program: Program, words: list[str], reasons: list[str]
) -> tuple[list[str], _Refusal | None]:
    """Return the line after all repairs, and the error that remains. Each repair appends to `reasons`."""
    refusal = _refusal(root, program, words)
    for _ in range(_REPAIRS_MAX):
        if refusal is None or (repair := _repair(refusal)) is None:
            break
        words = [*refusal.path, *repair.rest]
        reasons.append(repair.reason)
        refusal = _refusal(root, program, words)
    return words, refusal


def _refusal(root: click.Group, program: Program, words: Sequence[str]) -> _Refusal | None:
    """Parse the first command of a line without running it, and return the error, if any."""
    end = min((words.index(word) for word in _SHELL_OPERATORS if word in words), default=len(words))
    path: list[str] = []
    context = click.Context(root, info_name=program.name, obj=Invocation(program), **root.context_settings)
    try:
        while isinstance(group := context.command, click.Group) and len(path) < end:
            name = words[len(path)]
            if name.startswith("-"):
                raise click.NoSuchOption(name.partition("=")[0], ctx=context)
            if (command := group.get_command(context, name)) is None:
                raise click.NoSuchCommand(name, ctx=context)
            context = click.Context(command, parent=context, info_name=name, **command.context_settings)
            path.append(name)
        if isinstance(context.command, click.Group):
            context.fail("Missing command.")
        # The parser would print the help.
        if not set(context.help_option_names) & set(words):
            context.command.parse_args(context, list(words[len(path) : end]))
    except click.UsageError as error:
        return _Refusal(error, context, path, list(words[len(path) :]))
    return None


def _repair(refusal: _Refusal) -> _Repair | None:
    error, context, _, rest = refusal
    if isinstance(context.command, click.Group):
        return _find_command(context.command.list_commands(context), rest) if rest else None
    if isinstance(error, click.NoSuchOption):
        return _rename_option(error.option_name, context, rest)
    if isinstance(error, FlagWithValue):
        return _drop_value(error, context, rest)
    is_wrong_argument = isinstance(error, click.BadParameter) and isinstance(error.param, click.Argument)
    if is_wrong_argument or isinstance(error, ExtraArguments | click.MissingParameter):
        return _mark_option(context, rest)
    return None


def _find_command(names: Sequence[str], words: list[str]) -> _Repair | None:
    """Repair a line whose first word is not one of these commands.

    A misspelling is left to `usage_errors`, which asks instead of offering a line that may remove something.
    """
    first, *others = words
    if first == "weavemesh" and others:
        return _Repair(others, "the name of the program is there twice")
    if (hyphenated := "-".join(words[:2])) in names:
        return _Repair([hyphenated, *words[2:]], f"`{hyphenated}` has a hyphen")
    singular = re.sub("s$", "", re.sub("ies$", "y", first))
    if singular in ("device", "route", "policy") and singular in names:
        return _Repair([singular, *(others or ["list"])], f"`{first}` is called `{singular}`")
    is_subcommand = "help" not in names
    synonyms = [word for line in _SYNONYMS if first in line and is_subcommand for word in line]
    for name in names:
        if name in synonyms or name == first.lower():
            return _Repair([name, *others], f"`{first}` is called `{name}`")
    if first.startswith("-") and (name := next((word for word in others if word in names), "")):
        position = words.index(name)
        # The options go last, because the command may be followed by its own subcommand.
        return _Repair([*words[position:], *words[:position]], "the command comes before its options")
    return None


def _rename_option(unknown: str, context: click.Context, words: list[str]) -> _Repair | None:
    """Repair an option that has another name here, or the wrong dashes."""
    options = options_of(context)
    for position, word in enumerate(words):
        # click reads `-mtu` as a series of short options, and names only the first.
        if not word.startswith(unknown):
            continue
        typed, equals, value = word.partition("=")
        respelled = "--" + typed.lstrip("-").replace("_", "-").lower()
        ours = [flag for flag, theirs in _OUR_OPTIONS.items() if typed in theirs or respelled in theirs]
        for flag in (respelled, *ours):
            if flag in options and flag != typed:
                repaired = [*words[:position], flag + equals + value, *words[position + 1 :]]
                return _Repair(repaired, f"`{typed}` is called `{flag}`")
    return None


def _drop_value(error: FlagWithValue, context: click.Context, words: list[str]) -> _Repair | None:
    """Repair a flag that was given a value, as in `--no-dns=false`."""
    flag, value = error.flag, error.value
    if value.lower() in (*YES, "client", "server"):
        replacement = [flag]
    elif value.lower() not in NO:
        return None
    elif context.info_name == "set" and flag[2:].replace("-", "_") in FLAGS:
        replacement = ["--unset", flag[2:]]
    else:
        replacement = []
    for position in range(len(words)):
        for typed in ([f"{flag}={value}"], [flag, value]):
            if words[position : position + len(typed)] == typed:
                return _Repair([*words[:position], *replacement, *words[position + len(typed) :]], error.message)
    return None


def _mark_option(context: click.Context, words: list[str]) -> _Repair | None:
    """Repair an argument that was meant as an option, or as a further value of the option before it."""
    options = options_of(context)
    repeatable = None
    for position, word in enumerate(words):
        previous = options.get(words[position - 1]) if position else None
        if previous is not None and not previous.is_flag:
            repeatable = words[position - 1] if previous.multiple else None
        elif word.startswith("-"):
            repeatable = None
        elif repeatable:
            return _Repair(
                [*words[:position], repeatable, *words[position:]], f"{repeatable} takes one value at a time"
            )
        else:
            name, equals, value = word.partition("=")
            flag = "--" + name.lower().removeprefix("weavemesh_").replace("_", "-")
            if flag in options:
                repaired = [*words[:position], flag + equals + value, *words[position + 1 :]]
                return _Repair(repaired, f"`{name}` is the option `{flag}`")
    return None


def _advertise_interface(words: list[str], *, is_local: bool) -> _Repair | None:
    """Replace a network interface with its address. Users of Flannel choose the network for tunnels by interface."""
    line = "\0".join(words)
    named = re.match(r"((?:up|set)(?:\0.*)?)\0(?:--)?(interface|advertise)[=\0](?!wm)([a-z][^\0]*)(.*)", line)
    if named is None:
        return None
    before, option, interface, after = named.groups()
    address = ipv4_address_of(interface) if is_local else None
    repaired = f"{before}\0--advertise\0{address or 'ADDRESS'}{after}".split("\0")
    advice = f"to use the network of {interface} for tunnels, advertise this host's address in it"
    if option == "interface":
        return _Repair(repaired, f"--interface names weavemesh's own device, such as wm0; {advice}")
    # Without such an interface, the value is more likely a host name.
    return _Repair(repaired, f"--advertise takes an address; {advice}") if address else None


def _command_line(program: Program, words: Sequence[str], common: Sequence[str]) -> str:
    """Quote the words for a shell, and give each command in them the program's name and the common options."""
    if "&&" in words:
        position = words.index("&&")
        return " && ".join(_command_line(program, part, common) for part in (words[:position], words[position + 1 :]))
    end = min((words.index(word) for word in ("--", ">") if word in words), default=len(words))
    hidden = [_without_password(word) for word in (*words[:end], *common, *words[end:])]
    return " ".join([program.name, *(word if word == ">" else shlex.quote(word) for word in hidden)])


def _without_password(word: str) -> str:
    """Hide the password in USER:PASSWORD@HOST, also if it is not part of a URL."""
    return redacted(re.sub(r":(?!//)[^/]*@", ":…@", word))


def _joined(reasons: Sequence[str]) -> str:
    return "; ".join(dict.fromkeys(reasons))
