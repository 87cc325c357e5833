"""Implements the remote end of `--on`, which relays API requests and responses over standard input and output."""

import math
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NoReturn

import msgspec

from weavemesh import __version__
from weavemesh.api.client import ANSWER_BYTES_MAX, STARTING_S, ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.open_files import wait_readable
from weavemesh.operations.remote import messages

THIS_PROGRAM: Final = (sys.executable, "-P", "-m", "weavemesh")
END_S: Final = 2.0
"""Time that a command gets to exit after SIGTERM before it is killed. Killing is necessary if the command is blocked on
a full output pipe.
"""
_TIMEOUT_S_MAX: Final = 600.0
"""Maximum timeout that a request may specify. No legitimate request takes this long."""
_READ_BYTES: Final = 65536
_STDIN, _STDOUT = 0, 1


def serve(agent: ApiClient) -> None:
    """Answer requests until standard input is closed. The process exits if the client stops sending or reading."""
    _exit_on_signals(None)
    signal.alarm(messages.IDLE_S)
    _send(messages.Greeting(__version__))
    while line := sys.stdin.buffer.readline(ANSWER_BYTES_MAX):
        try:
            if line.strip():
                _answer(agent, _question(line))
        except UserError as error:
            _send(messages.Reply(error=error.problem, exit_status=error.exit_status))
        signal.alarm(messages.IDLE_S)


def _answer(agent: ApiClient, question: messages.Question) -> None:
    """Run the command or forward the API request, and send the result.

    Raises UserError if the agent cannot be reached.
    """
    if question.command:
        _run(question.command, stdin=question.stdin)
        return
    signal.alarm(math.ceil(STARTING_S + question.timeout_s + messages.IDLE_S))
    response = agent.exchange(question.method, question.target, question.body.encode(), question.timeout_s)
    content = msgspec.Raw(response.content.replace(b"\n", b" ") or b"null")
    _send(messages.Reply(status=response.status, content=content, took_s=response.took_s))


def _question(line: bytes) -> messages.Question:
    """Decode and validate a line of input. Raises UserError if it is not a valid request or command."""
    remedy = 'write a line such as {"method": "GET", "target": "/v1/status"}'
    try:
        question = msgspec.json.decode(line, type=messages.Question)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UserError(f"this is not a valid request: {error}", remedy=remedy) from error
    if question.command and "\0" not in "".join(question.command):
        return question
    is_path = question.target.startswith("/") and all("!" <= letter <= "~" for letter in question.target)
    if question.method not in ("GET", "POST") or not is_path or not 0 < question.timeout_s <= _TIMEOUT_S_MAX:
        raise UserError("the method, the target or the timeout of this request is invalid", remedy=remedy)
    return question


def _send(message: msgspec.Struct) -> None:
    """Write a message to standard output, unbuffered, because flushing a buffer at exit could block forever."""
    rest = memoryview(msgspec.json.encode(message) + b"\n")
    while rest:
        rest = rest[os.write(_STDOUT, rest) :]


def _run(words: Sequence[str], *, stdin: str) -> None:
    """Run a weavemesh command and stream its output.

    The command is terminated if the client disconnects or goes silent.
    """
    signal.alarm(messages.IDLE_S)
    pipe = subprocess.PIPE
    source = pipe if stdin else subprocess.DEVNULL
    with subprocess.Popen([*THIS_PROGRAM, *words], stdin=source, stdout=pipe, stderr=pipe) as command:
        assert command.stdout
        assert command.stderr
        _exit_on_signals(command)
        try:
            if command.stdin:
                with command.stdin:
                    command.stdin.write(stdin.encode())
            _forward_output({command.stdout.fileno(): "output", command.stderr.fileno(): "notes"})
            _send(messages.Output(exit_status=status if (status := command.wait()) >= 0 else 1))
        except (EOFError, OSError, KeyboardInterrupt):
            _terminate_and_exit(command)


def _exit_on_signals(command: subprocess.Popen[bytes] | None) -> None:
    for number in (signal.SIGALRM, signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, lambda *_: _terminate_and_exit(command))


def _terminate_and_exit(command: subprocess.Popen[bytes] | None) -> NoReturn:
    """Terminate the command and exit this process immediately.

    This uses `os._exit` rather than raising SystemExit, because it also runs as a signal handler, and the signal often
    arrives while the process is already shutting down after the end of its input.
    """
    if command is not None:
        for end in (command.terminate, command.kill):
            end()
            with suppress(subprocess.TimeoutExpired):
                command.wait(END_S)
    os._exit(1)


def _forward_output(fields: dict[int, str]) -> None:
    """Forward the command's output until all of its pipes are closed. Raises EOFError if standard input is closed.

    `fields` maps the file descriptor of each pipe to the `Output` field that carries its data.
    """
    while fields:
        ready = wait_readable([_STDIN, *fields], timeout_s=messages.IDLE_S / 6)
        if not ready:
            _send(messages.Output())
        for stream in ready:
            content = os.read(stream, _READ_BYTES)
            if stream == _STDIN:
                if not content:
                    raise EOFError
                signal.alarm(messages.IDLE_S)
            elif content:
                _send(msgspec.structs.replace(messages.Output(), **{fields[stream]: content}))
            else:
                del fields[stream]
