"""`weavemesh rotate-key`: replaces the WireGuard key of this host."""

import argparse

from weavemesh.cli.output import agent_of, print_sentences
from weavemesh.control.requests import ROTATE_KEY


def rotate_key(arguments: argparse.Namespace) -> int:
    """Let the agent make a new key and publish it."""
    changed = agent_of(arguments).ask(ROTATE_KEY)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0
