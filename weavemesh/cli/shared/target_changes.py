"""Runs `connect`, `forget` and `rmpeer` so that their changes outlast a restart."""

from collections.abc import Callable, Sequence

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, sentences


def change_targets(cli: Invocation, change: Callable[[ApiClient], Sequence[str]]) -> Output:
    """Run a command that changes targets. It must run on the agent's host, because that has the options file."""
    if cli.hosts is None:
        # Import this lazily, because the kubectl plugin does not ship the module.
        from weavemesh.agent.stored_targets import storing  # noqa: PLC0415

        return sentences(storing(cli.run_dir, cli.agent(), change))
    if cli.hosts.are_nodes:
        return cli.ask(lambda agent: sentences(change(agent)))
    return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
