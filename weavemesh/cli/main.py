"""The command `weavemesh`: parses the arguments, runs the command, and turns errors into a line and an exit status."""

import argparse
import errno
import gc
import io
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial

from weavemesh.base import codes
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.problem import UNKNOWN
from weavemesh.base.terminal import Styled, wrap
from weavemesh.cli.parser import WEAVEMESH, Program, parser, without_options
from weavemesh.cli.shared.command import UsageError

INTERRUPTED_STATUS = 130
"""128 + SIGINT, as in shells."""
_WITHOUT_HELP = (codes.WRONG_USAGE.name, codes.REFUSED.name, UNKNOWN)
"""The help for these codes says no more than the error itself."""
_SYSTEM_FOLDERS = ("/usr/sbin", "/sbin")
"""iptables and other programs are here. `su` and cron leave these folders out of PATH."""


def main(argv: Sequence[str] | None = None, *, program: Program = WEAVEMESH) -> int:
    """Run a command (None: with the arguments of this process) and return its exit status.

    Raises SystemExit(0) after it has printed a help text.
    """
    gc.disable()  # most commands end before there is garbage to collect; the agent enables it again
    _prepare()
    try:
        words, options = without_options(sys.argv[1:] if argv is None else argv, program)
        arguments = _parse(words, program)
        arguments.typed, arguments.program = words, program
        status = _run(arguments, options)
        sys.stdout.flush()
    except UserError as error:
        first = Styled("weavemesh:", "bad").on(sys.stderr)
        _complain(wrap(str(error), first=f"{first} ", indent=2, stream=sys.stderr))
        if error.problem.code not in _WITHOUT_HELP:
            _complain(f"see also `{program.name} help {error.problem.code}`")
        return error.exit_status
    except KeyboardInterrupt:
        _complain("weavemesh: interrupted")
        return INTERRUPTED_STATUS
    except PermissionError as error:
        _complain(f"weavemesh: no permission for {error.filename or 'this'}; {permission_remedy()}")
        return 1
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            _complain(f"weavemesh: no space left for {error.filename or 'the output'}; free some space on that disk")
        elif not isinstance(error, BrokenPipeError):  # the reader has ended, as in `weavemesh status | head`
            raise
        return 1
    finally:
        _drop_unwritable_output()
    return status


def _complain(line: str) -> None:
    with suppress(OSError):  # the exit status still tells
        print(line, file=sys.stderr)


def _drop_unwritable_output() -> None:
    """Otherwise Python fails when it flushes at exit, and replaces the exit status."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _run(arguments: argparse.Namespace, options: Mapping[str, str]) -> int:
    """Run the command here, or for the hosts of `--on`."""
    program: Program = arguments.program
    names = [name for text in options.get("--on", "").split(",") if (name := text.strip())]
    is_for_all = program.commands is not None and not arguments.is_about_program
    if not names and not is_for_all:
        return int(arguments.run(arguments))
    if not names and arguments.reach.hosts != "all":
        more = "" if arguments.reach.hosts == "one" else ", or use `--on all`"
        raise UserError("this command needs a node", remedy=f"name it with --on{more}", exit_status=2)

    from weavemesh.cli.shared import on_hosts  # not at the top: few commands need it

    gc.enable()  # the answers of many hosts leave garbage
    arguments.list_hosts = partial(program.hosts, names or ["all"], options, arguments)
    with closing(arguments.list_hosts()) as hosts:
        return on_hosts.run(arguments, hosts)


def _prepare() -> None:
    """Complete PATH, and make sure that all characters can be printed."""
    folders = os.environ.get("PATH", os.defpath).split(os.pathsep)
    os.environ["PATH"] = os.pathsep.join([*folders, *(path for path in _SYSTEM_FOLDERS if path not in folders)])
    sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115 - None if the caller has closed it
    if (own := sys.__stdout__) and own is sys.stdout and isinstance(own.buffer, io.RawIOBase):
        # With PYTHONUNBUFFERED, Python ignores that a full disk has taken only a part of a write.
        sys.stdout = open(own.fileno(), "w", 1, own.encoding, closefd=False)  # noqa: SIM115
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # the terminal may lack characters of a nickname


def _parse(argv: Sequence[str], program: Program) -> argparse.Namespace:
    """The parsed arguments. UserError if they are wrong; for a command of Weave Net, it names the command to use."""
    command = [word for word in argv if not word.startswith("-")][:1]
    try:
        return parser(command, program=program).parse_args(argv or ["--help"])
    except SystemExit:
        sys.stdout.flush()  # the help text may not fit on its disk
        raise
    except UsageError as error:
        from weavemesh.cli.shared.weavenet import counterpart

        if program is WEAVEMESH and (answer := counterpart(argv)):
            replacement, reason = answer
            raise UserError(reason, remedy=f"type `{replacement}`", exit_status=2) from error
        _complain(error.usage.removesuffix("\n"))
        raise
