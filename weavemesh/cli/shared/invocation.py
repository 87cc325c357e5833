"""The context that every command receives: the common options, the agent's directories, and the hosts to query."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple

import click

from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import STARTING_S, ApiClient
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import HostResults, HostStreams, Output, Result
from weavemesh.config import options_file
from weavemesh.config.folders import kept_state_dir
from weavemesh.config.options import DEFAULT_RUN_DIR
from weavemesh.operations.remote.hosts import CONCURRENCY_MAX, Hosts

HostScope = Literal["one", "several", "all"]
"""How many hosts a command can run on. The kubectl plugin runs an "all" command on every node by default."""


class Program(NamedTuple):
    """Describes one of the two executables: `weavemesh` or the kubectl plugin."""

    name: str
    find_hosts: Callable[["Invocation"], Hosts]
    on_options: Mapping[HostScope, click.Option]
    options: Sequence[click.Option] = ()
    """Additional global options. Like `--on`, they may appear before or after any command."""
    is_plugin: bool = False


@dataclass
class Invocation:
    """State of one run of the program, stored as click's context object. Common options write their values to it."""

    program: Program
    on: list[str] = field(default_factory=list)
    as_json: bool = False
    lists_all_commands: bool = False
    given_run_dir: str | None = None
    kubectl_options: dict[str, str] = field(default_factory=dict)
    hosts: Hosts | None = None
    """Hosts on which the command runs, or None if it addresses the local agent."""

    @property
    def run_dir(self) -> Path:
        """Absolute path of the run directory.

        It comes from --run-dir, WEAVEMESH_RUN_DIR in the environment or the options file, or the default, in that
        order.
        """
        name = "WEAVEMESH_RUN_DIR"
        given = self.given_run_dir or os.environ.get(name) or options_file.variables().get(name)
        return Path(os.path.abspath(given or DEFAULT_RUN_DIR))

    def state_dir(self, given: str | None = None) -> Path:
        """Return the absolute state directory: `given`, WEAVEMESH_STATE_DIR, the last one used, or the default."""
        given = given or os.environ.get("WEAVEMESH_STATE_DIR")
        return Path(os.path.abspath(given)) if given else kept_state_dir(self.run_dir)

    def agent(self, *, timeout_s: float = STARTING_S, notes_version: bool = True) -> ApiClient:
        """Return a client for the local agent. It waits up to `timeout_s` for an agent that is still starting."""
        on_other_build = _note_once if notes_version else lambda _: None
        return ApiClient(self.run_dir / SOCKET_NAME, timeout_s=timeout_s, on_other_build=on_other_build)

    def single_agent(self) -> ApiClient:
        """Return a client for the single host named by `--on`, or for the local agent if there is none."""
        return self.agent() if self.hosts is None else self.hosts.listed[0].agent

    @property
    def has_many_hosts(self) -> bool:
        return self.hosts is not None and not self.hosts.is_one

    def ask(self, question: Callable[[ApiClient], Result], *, at_once: int = CONCURRENCY_MAX) -> Output:
        """Query the local agent, or the agent of each host named by `--on`.

        `question` receives an API client for one agent, and returns the result to print.
        """
        if self.hosts is None:
            return question(self.agent())
        return HostResults(self.hosts, lambda host: question(host.agent), at_once)

    def ask_any(self, question: Callable[[ApiClient], Result]) -> Output:
        """Like `ask`, but for data that is the same on all hosts.

        Without --json, the hosts are tried in order, and only the first reachable host is queried.
        """
        if self.hosts is None or self.hosts.is_one or self.as_json:
            return self.ask(question)
        return HostResults(self.hosts.only(self.hosts.first()), lambda host: question(host.agent))

    def follow(self, stream: Callable[[ApiClient], Iterator[Result]]) -> Output:
        """Return the continuous output of a command such as `flows --follow`.

        `stream` is called with an API client for the local agent, or for the agent of each host named by `--on`.
        """
        if self.hosts is None:
            return stream(self.agent())
        return HostStreams(self.hosts, lambda host: stream(host.agent))


@cache
def _note_once(sentence: str) -> None:
    print_note(f"weavemesh: {sentence}")
