"""Runs a command while a sample agent answers, or only parses it."""

from scripts.reference import contexts
from tests.unit.weavemesh.local_api import while_serving
from weavemesh.cli.main import WEAVEMESH, main
from weavemesh.cli.shared.invocation import Invocation


def run(folder, agent, *words):
    """The exit status of the command."""
    return while_serving(folder, agent, lambda: main([*words, "--run-dir", str(folder)]))


CONTEXTS = {context.command_path: context for context in contexts()}


def parse(line):
    """The context of the command in a line such as `weavemesh dns add a b`. Raises click.UsageError."""
    path = max((path for path in CONTEXTS if f"{line} ".startswith(f"{path} ")), key=len)
    return CONTEXTS[path].command.make_context(path, line.removeprefix(path).split(), obj=Invocation(WEAVEMESH))
