"""Runs the current command as a process on other hosts, for commands that need more than the agent's API."""

import sys
import time
from collections.abc import Sequence
from typing import Final

import click
import msgspec

from weavemesh.api.client import ANSWER_BYTES_MAX
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable, program_error
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import HostResults, Result, plain
from weavemesh.operations.remote import codes, messages
from weavemesh.operations.remote.hosts import Hosts, TargetHost, naming

COMMAND_TIMEOUT_S: Final = 120.0
"""Time limit for a remote command whose output is collected instead of streamed."""
_LINE_BYTES_MAX: Final = 65536
"""Maximum number of bytes buffered for one line of remote output. A longer line is printed in pieces."""


def command_words(*, with_json: bool = False) -> list[str]:
    """Reconstruct the arguments of the current command for a remote host, omitting the options that select hosts."""
    context = click.get_current_context()
    words = context.command_path.removeprefix(context.obj.program.name).split()
    words += ["--json"] if with_json else []
    words += [f"--run-dir={context.obj.given_run_dir}"] if context.obj.given_run_dir else []
    arguments: list[str] = []
    for parameter in context.command.params:
        name = str(parameter.name)
        if name not in context.params or context.get_parameter_source(name) != click.ParameterSource.COMMANDLINE:
            continue
        values = context.params[name] if parameter.multiple or parameter.nargs == -1 else [context.params[name]]
        if not isinstance(parameter, click.Option):
            arguments += map(str, values)
        elif parameter.is_flag:
            words.append(parameter.opts[-1])
        else:
            words += [f"{parameter.opts[-1]}={value}" for value in values]
    return [*words, "--", *arguments] if arguments else words


def run_on_each(hosts: Hosts, words: Sequence[str], *, prints_json: bool) -> HostResults:
    """Return a lazy result that runs the command `words` on each host and collects its output."""

    def ask(host: TargetHost) -> Result:
        output, status, notes = output_of(host, words)
        if not prints_json:
            return plain(None, map(printable, output.splitlines()))._replace(status=status, notes=notes)
        try:
            return Result(msgspec.Raw(msgspec.json.format(output, indent=-1)), status=status, notes=notes)
        except (msgspec.DecodeError, RecursionError) as error:
            raise UserError("its answer is not JSON", remedy="run the command without --json") from error

    return HostResults(hosts, ask)


def output_of(host: TargetHost, words: Sequence[str]) -> tuple[str, int, list[str]]:
    """Run a command on `host`, and return its output, exit status and notes.

    Raises UserError if it fails without output, or exceeds the limit on time or output size.
    """
    output, notes, deadline = bytearray(), bytearray(), time.monotonic() + COMMAND_TIMEOUT_S

    def collect(message: messages.Output) -> None:
        output.extend(message.output)
        notes.extend(message.notes)
        if len(output) + len(notes) > ANSWER_BYTES_MAX or time.monotonic() > deadline:
            raise UserError("the command did not finish", remedy="run it on the host itself", code=codes.NO_ACCESS)

    status = host.run(words, collect)
    stderr = notes.decode(errors="replace")
    if output or not status:
        return output.decode(errors="replace"), status, list(map(printable, stderr.splitlines()))
    own_errors = [line.removeprefix("weavemesh: ") for line in stderr.splitlines() if line.startswith("weavemesh: ")]
    raise UserError(
        own_errors[-1] if own_errors else program_error(stderr, status=status), remedy="", exit_status=status
    )


def pass_through(host: TargetHost, words: Sequence[str], *, is_binary: bool = False) -> Result:
    """Run a command on `host` and print its output as it arrives. The result holds only the exit status."""
    partial_lines = {False: b"", True: b""}

    def print_output(message: messages.Output) -> None:
        if is_binary:
            sys.stdout.buffer.write(message.output)
            sys.stdout.buffer.flush()
        for is_note, content in ((False, b"" if is_binary else message.output), (True, message.notes)):
            *lines, rest = (partial_lines[is_note] + content).split(b"\n")
            if rest and (len(rest) > _LINE_BYTES_MAX or message.exit_status is not None):
                lines, rest = [*lines, rest], b""
            partial_lines[is_note] = rest
            for line in (line.decode(errors="replace") for line in lines):
                print_note(line) if is_note else print(printable(line), flush=True)

    with naming(host):
        return Result(status=host.run(words, print_output))
