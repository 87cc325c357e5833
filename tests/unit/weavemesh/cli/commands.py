"""Runs a command while a sample agent answers."""

from tests.unit.weavemesh.local_api import while_serving
from weavemesh.cli.main import main


def run(folder, agent, *words):
    """The exit status of the command."""
    return while_serving(folder, agent, lambda: main([*words, "--run-dir", str(folder)]))
