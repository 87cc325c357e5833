"""Like down, but also delete identity and addresses.

Group: removal
"""

import argparse

from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import print_sentences, state_dir


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh reset",
        more="The next `weavemesh up` starts as a new peer. Nothing is deleted if the state folder contains files of "
        "other programs.",
    )
    command.add_json()
    command.add_state_dir()
    command.add_argument("--interface", help="name of the WireGuard device (default: that of the last start)")


def run(arguments: argparse.Namespace) -> int:
    """Do the same as `down`, and remove the state folder and our files in the run folder.

    UserError, with nothing removed, if the state folder contains files of other programs.
    """
    removal.refuse_foreign_files(state_dir(arguments))
    print_sentences(removal.remove_from_host(arguments), as_json=arguments.json)
    return 0
