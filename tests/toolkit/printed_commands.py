"""Finds the commands in a text that the product prints, and checks that they would be accepted."""

import re
import shlex
import subprocess
from functools import cache
from itertools import groupby, pairwise, takewhile
from pathlib import Path

import click

from weavemesh.base.errors import UserError
from weavemesh.cli import kubectl, main
from weavemesh.cli.shared.command import ExtraArguments
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.parameters import given_options
from weavemesh.config.agent_config import check

PROGRAMS = frozenset(
    {"weavemesh", "kubectl", "helm", "docker", "podman", "systemctl", "journalctl", "timedatectl", "resolvectl", "sudo"}
    | {"ip", "ss", "wg", "nft", "conntrack", "sysctl", "firewall-cmd", "ufw", "modprobe", "lsmod", "dmesg", "ipvsadm"}
    | {f"{name}{kind}" for name in ("iptables", "ip6tables") for kind in ("", "-nft", "-legacy")}
    | {"chmod", "chown", "chattr", "lsattr", "mkdir", "rm", "mv", "df", "date", "which", "apt-get", "dnf"}
    | {"ssh", "curl", "dig", "getent", "openssl", "tcpdump", "sed"}
)
PLACEHOLDER = re.compile(
    r"\b(?:HOST|NODE|NAME|ID|ADDRESS|PORT|BLOCK|COUNT|BYTES|URL|USER|FILE|DIR|RANGE|CIDR|KEY|NETWORK)\b"
)
"""Matches a word that the reader replaces."""
COMPUTED = "VALUE"
"""Stands for a part of a text that the source computes."""
_OPEN_VALUE = re.compile(r"\b[A-Z]{2,}\b")


def commands_in(text: str) -> list[str]:
    """Return the quoted parts of a text that begin with a program, or with the path of Python."""
    quoted = re.findall(r"`([^`]+)`", text)
    return [part for part in quoted if " " in part and (part.split()[0] in PROGRAMS or " -m pip " in part)]


def faults_in(text: str) -> list[str]:
    """Return why a shell or the command line would refuse the commands in a text.

    A text may mention a command without its arguments, but not tell the reader to run it so.
    """
    return [
        f"`{command}`: {fault}"
        for command in commands_in(text)
        if (fault := _fault(command, is_complete=bool(re.search(rf"\b[Rr]un `{re.escape(command)}`(?! with)", text))))
    ]


@cache
def _fault(line: str, *, is_complete: bool) -> str | None:
    if refusal := subprocess.run(["sh", "-n"], input=line, capture_output=True, text=True, check=False).stderr:
        return refusal.strip()
    if re.search(r"[\[*?]", re.sub(r"""'[^']*'|"[^"]*\"""", "", line)):
        return "a shell takes this for a file name pattern"
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    for _, words in groupby(lexer, key=lambda word: word in ("&&", "||", ";", "|", ">", "<")):
        match [word for word in words if word not in ("sudo", "…")]:
            case ["weavemesh", *arguments]:
                fault = _usage_error(main.ROOT, main.WEAVEMESH, arguments, is_complete=is_complete)
            case ["kubectl", "weavemesh", *arguments]:
                fault = _usage_error(kubectl.ROOT, kubectl.PLUGIN, arguments, is_complete=is_complete)
            case _:
                fault = None
        if fault:
            return fault
    return None


def _usage_error(root: click.Group, program: Program, words: list[str], *, is_complete: bool) -> str | None:
    # Nothing is known about an option or a command whose name is computed.
    words = [*takewhile(lambda word: word not in ("--help", f"--{COMPUTED}"), words)]
    try:
        _check_values(_parse(root, program, words))
    except click.MissingParameter as error:
        return error.format_message() if is_complete else None
    except click.BadParameter as error:
        return None if _is_placeholder(error.param, words) else error.format_message()
    except ExtraArguments as error:
        return None if error.words == [COMPUTED] else error.format_message()
    except click.UsageError as error:
        is_mention = not is_complete and error.message == f"{words[-1]} needs a value"
        return None if is_mention else error.format_message()
    except UserError as error:
        return error.sentence
    return None


def _parse(root: click.Group, program: Program, words: list[str]) -> click.Context:
    """Parse a command line as the program does, but do not run it."""
    context = root.make_context(program.name, [*words], obj=Invocation(program))
    while isinstance(context.command, click.Group):
        _, words, _ = context.command.make_parser(context).parse_args([*words])
        if not words or words[0].isupper():
            break
        name, command, words = context.command.resolve_command(context, words)
        context = command.make_context(name, [*words], parent=context)
    return context


def _is_placeholder(parameter: click.Parameter, words: list[str]) -> bool:
    """Return whether the value that a parameter has refused is one for the reader to fill in."""
    if isinstance(parameter, click.Option):
        words = [value for flag, value in pairwise(words) if flag in parameter.opts]
    return any(map(_OPEN_VALUE.search, words))


def _check_values(context: click.Context) -> None:
    """Raise UserError if the agent would refuse the value of an option. click takes them all as text."""
    if context.info_name in ("up", "set", "manifest"):
        options = given_options(context.params)
        unknown = [name for name, value in options.given().items() if _OPEN_VALUE.search(str(value))]
        check(options.without(unknown), state_dir=Path("/state"), run_dir=Path("/run"), environment={})
