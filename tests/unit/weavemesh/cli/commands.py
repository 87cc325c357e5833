"""Test helpers that run a command against a fake agent, or only parse it."""

from scripts.reference import contexts
from tests.unit.weavemesh.local_api import while_serving
from weavemesh.cli.main import WEAVEMESH, main
from weavemesh.cli.shared.invocation import Invocation


def run(folder, agent, *words):
    """Run a command while `agent` serves the API in `folder`, and return the exit status."""
    return while_serving(folder, agent, lambda: main([*words, "--run-dir", str(folder)]))


CONTEXTS = {context.command_path: context for context in contexts()}


def parse(line):
    """Parse a line such as `weavemesh dns add a b` into a click context. Raises click.UsageError if it is invalid."""
    path = max((path for path in CONTEXTS if f"{line} ".startswith(f"{path} ")), key=len)
    command, words = CONTEXTS[path].command, line.removeprefix(path).split()
    # A command keeps the help option of its first context, so later tests would otherwise lack `-h`.
    names = CONTEXTS[path].help_option_names
    return command.make_context(path, words, obj=Invocation(WEAVEMESH), help_option_names=names)
