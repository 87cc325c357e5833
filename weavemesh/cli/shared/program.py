"""Runs a command line, and converts exceptions into an error message and an exit status."""

import errno
import faulthandler
import io
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import click

from weavemesh import __version__
from weavemesh.base import codes
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.pasted_secrets import redacted
from weavemesh.base.terminal import Styled, wrap
from weavemesh.cli.commands import HOST_COMMANDS
from weavemesh.cli.shared.command import JSON_OPTION, LazyGroup, not_utf8, write_epilog
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.plain_hosts import not_in_plugin
from weavemesh.cli.shared.usage_errors import usage_error

INTERRUPTED_STATUS: Final = 130
"""Exit status after Ctrl-C. Shells use the same value, 128 + SIGINT."""
_WITHOUT_HELP: Final = (codes.WRONG_USAGE.name, codes.REFUSED.name)
"""Problem codes that get no "see also" line, because their help adds nothing to the error message."""
_SYSTEM_DIRECTORIES: Final = ("/usr/sbin", "/sbin")
"""Directories that hold iptables and similar tools. They are added to PATH because `su` and cron omit them."""


class _Root(LazyGroup):
    def __init__(self, *arguments: Any, example: str, common: Sequence[str], **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self._example, self._common = example, common

    def _is_brief(self, context: click.Context) -> bool:
        return bool(self._common) and not context.obj.lists_all_commands

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not self._is_brief(ctx):
            super().format_commands(ctx, formatter)
            return
        with formatter.section(str(Styled("Common commands", "strong"))):
            formatter.write_dl([(name, self._summaries[name]) for name in self._common])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        name, is_brief = ctx.obj.program.name, self._is_brief(ctx)
        formatter.write_paragraph()
        more = f"`{name} help --all` lists all commands. " if is_brief else ""
        formatter.write_text(f"{more}`{name} help WORD` explains a command or a problem code.")
        write_epilog(formatter, example=self._example, with_statuses=not is_brief)


def root_group(
    sections: Mapping[str, Mapping[str, str]],
    *,
    description: str,
    example: str,
    modules: Mapping[str, str] | None = None,
    common: Sequence[str] = (),
) -> click.Group:
    """Return the top-level command group of a program. If there are `common` commands, `--help` lists only those."""

    @click.group(
        cls=_Root,
        package="weavemesh.cli",
        sections=sections,
        modules=modules,
        common=common,
        help=description,
        example=example,
        params=[JSON_OPTION],
        invoke_without_command=True,
        context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    )
    @click.version_option(__version__, message="weavemesh %(version)s")
    @click.pass_context
    def root(context: click.Context) -> int:
        if context.invoked_subcommand is None:
            if context.obj.as_json or not (context.obj.on or context.obj.kubectl_options):
                context.fail("the command is missing")
            print(context.get_help())
        return 0

    return root


def run(root: click.Group, program: Program, argv: Sequence[str] | None) -> int:
    """Run a command line and return its exit status. If `argv` is None, use the arguments of this process."""
    _prepare()
    try:
        status = _invoke(root, program, list(sys.argv[1:] if argv is None else argv))
        sys.stdout.flush()
    except UserError as error:
        first = Styled("weavemesh:", "bad").on(sys.stderr)
        _print_error(wrap(str(error), first=f"{first} ", indent=2, stream=sys.stderr))
        if error.problem.code not in _WITHOUT_HELP:
            _print_error(f"see also `{program.name} help {error.problem.code}`")
        return error.exit_status
    except KeyboardInterrupt:
        _print_error("weavemesh: interrupted")
        return INTERRUPTED_STATUS
    except PermissionError as error:
        _print_error(f"weavemesh: no permission for {error.filename or 'this'}; {permission_remedy()}")
        return 1
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            _print_error(f"weavemesh: no space left for {error.filename or 'the output'}; free some space on that disk")
        # A broken pipe only means that the reader has exited, as in `weavemesh status | head`.
        elif not isinstance(error, BrokenPipeError):
            raise
        return 1
    finally:
        _drop_unwritable_output()
    return status


def _invoke(root: click.Group, program: Program, words: list[str]) -> int:
    """Parse and run a command line, and return its exit status. Raises UserError for incorrect usage."""
    try:
        with root.make_context(program.name, list(words) or ["--help"], obj=Invocation(program)) as context:
            return int(root.invoke(context))
    except click.exceptions.Exit as end:
        return end.exit_code
    except UnicodeEncodeError as error:
        # Python represents undecodable bytes as surrogates, which can be neither sent nor stored.
        if error.encoding != "utf-8":
            raise
        raise not_utf8("a file name, argument or variable") from error
    except click.UsageError as error:
        is_at_root = error.ctx is not None and error.ctx.parent is None
        if isinstance(error, click.NoSuchCommand) and is_at_root and error.command_name in HOST_COMMANDS:
            raise not_in_plugin(error.command_name) from error
        if error.ctx:
            _print_error(error.ctx.get_usage())
        raise usage_error(error, program=program.name) from error


def _print_error(line: str) -> None:
    # If standard error is unwritable, the exit status still reports the failure.
    with suppress(OSError):
        print(redacted(line), file=sys.stderr)


def _drop_unwritable_output() -> None:
    """Redirect unwritable output streams to /dev/null, so that Python's final flush cannot change the exit status."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _prepare() -> None:
    """Enable tracebacks for crashes, add the sbin directories to PATH, and let standard output print any character."""
    if sys.__stderr__ is not None and not faulthandler.is_enabled():
        faulthandler.enable(sys.__stderr__)
    path = os.environ.get("PATH", os.defpath).split(os.pathsep)
    os.environ["PATH"] = os.pathsep.join([*path, *(more for more in _SYSTEM_DIRECTORIES if more not in path)])
    # sys.stdout is None if the process was started with standard output closed.
    sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115
    if (own := sys.__stdout__) and own is sys.stdout and isinstance(own.buffer, io.RawIOBase):
        # With PYTHONUNBUFFERED, Python silently ignores a short write to a full disk, so use a buffered stream.
        sys.stdout = open(own.fileno(), "w", 1, own.encoding, closefd=False)  # noqa: SIM115
    if isinstance(sys.stdout, io.TextIOWrapper):
        # The terminal's encoding may not cover every character of a nickname.
        sys.stdout.reconfigure(errors="backslashreplace")
