"""What all commands share: the folders of the agent, and how results are printed."""

import argparse
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Generic, NamedTuple, TextIO, TypeVar, cast

import msgspec

from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import STARTING_S, ApiClient
from weavemesh.base.formatting import printable
from weavemesh.base.terminal import wrap
from weavemesh.config import options_file
from weavemesh.config.options import DEFAULT_RUN_DIR

NEWS_S = 5.0
"""A command that follows news waits so long for each answer."""

T = TypeVar("T")


class Listing(NamedTuple, Generic[T]):
    """What one host adds to a table."""

    items: Sequence[T]
    notes: Sequence[str] = ()
    common_notes: Sequence[str] = ()
    """Those that all hosts would have alike."""


def run_dir(arguments: argparse.Namespace) -> Path:
    """The run folder from --run-dir, WEAVEMESH_RUN_DIR (also of the service) or the default, as an absolute path."""
    return _folder(
        arguments.run_dir, "WEAVEMESH_RUN_DIR", options_file.variables().get("WEAVEMESH_RUN_DIR") or DEFAULT_RUN_DIR
    )


def agent_of(arguments: argparse.Namespace, *, timeout_s: float = STARTING_S) -> ApiClient:
    """The client for the agent of the run folder, or of the host for which `on_hosts` runs the command.

    `timeout_s` is how long it waits for one that is starting.
    """
    if host := getattr(arguments, "host", None):
        return cast("ApiClient", host.agent)
    return ApiClient(run_dir(arguments) / SOCKET_NAME, timeout_s=timeout_s, on_other_build=_note_once)


@cache
def _note_once(sentence: str) -> None:
    print_note(f"weavemesh: {sentence}")


def state_dir(arguments: argparse.Namespace) -> Path:
    """The state folder from --state-dir, WEAVEMESH_STATE_DIR, the last start or the default, as an absolute path."""
    from weavemesh.config.folders import kept_state_dir  # not at the top: it loads hashlib

    given = getattr(arguments, "state_dir", None) or os.environ.get("WEAVEMESH_STATE_DIR")
    return Path(os.path.abspath(given)) if given else kept_state_dir(run_dir(arguments))


def _folder(flag: str | None, variable: str, default: str | Path) -> Path:
    return Path(os.path.abspath(flag or os.environ.get(variable) or default))


def print_json(value: object) -> None:
    """Print a value as indented JSON."""
    sys.stdout.write(json_text(value))


def json_text(value: object) -> str:
    """A value as indented JSON, with a line end."""
    return msgspec.json.format(msgspec.json.encode(value), indent=2).decode() + "\n"


def print_sentences(sentences: Sequence[str], *, as_json: bool) -> None:
    """Print what a command has done: a line for each sentence, or `{"sentences": […]}`."""
    if as_json:
        print_json({"sentences": list(sentences)})
        return
    for sentence in sentences:
        print(_wrapped(sentence, sys.stdout), flush=True)


def print_note(sentence: str) -> None:
    """Print a line to standard error, for people and not for programs that read the output."""
    with suppress(OSError):  # a log on a full disk must not stop the command
        print(_wrapped(sentence, sys.stderr), file=sys.stderr, flush=True)


def print_to_log(sentence: str) -> None:
    """Print a line of the agent, whose standard output is its log. The line is lost if that cannot be written."""
    with suppress(OSError):
        os.write(sys.stdout.fileno(), f"{sentence}\n".encode(errors="backslashreplace"))


def _wrapped(sentence: str, stream: TextIO) -> str:
    """Further lines are indented more than the first one, so that one sees where the next sentence begins."""
    text = sentence.lstrip(" ")
    indent = len(sentence) - len(text)
    return wrap(printable(text), first=" " * indent, indent=indent + 2, stream=stream)
