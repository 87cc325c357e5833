"""Replace the WireGuard key of this host; no packet is lost.

Group: setup
"""

import argparse

from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of, print_sentences
from weavemesh.control.requests import ROTATE_KEY, RotateKeyRequest


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh rotate-key",
        more="With `weavemesh up --rotate-key-every 30d` this happens automatically.",
    )
    command.add_argument(
        "--force", action="store_true", help="also if that cuts the tunnel to a host whose agent is stopped"
    )
    command.reaches("several")
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    changed = agent_of(arguments).ask(ROTATE_KEY, RotateKeyRequest(force=arguments.force))
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0
