"""Stop the agent; tunnels and pods continue to work.

Group: removal
"""

import argparse

from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import print_sentences, run_dir


def declare(command: Command) -> None:
    command.runs(run, example="weavemesh stop && weavemesh up")
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Stop the agent as SIGTERM does. It is no error if no agent runs."""
    print_sentences(removal.stop_agent(run_dir(arguments)), as_json=arguments.json)
    return 0
