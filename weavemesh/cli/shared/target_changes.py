"""Runs `connect`, `forget` and `rmpeer`, which change the hosts that an agent connects to."""

from collections.abc import Callable, Sequence

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, sentences


def change_targets(cli: Invocation, change: Callable[[ApiClient], Sequence[str]]) -> Output:
    """Run a command that changes targets.

    While 0.7.0 is adjacent, it must run on the agent's host, because that release's command edits the options file
    there. Afterwards `cli.ask` replaces this function.
    """
    if cli.hosts is None or cli.hosts.are_nodes:
        return cli.ask(lambda agent: sentences(change(agent)))
    return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
