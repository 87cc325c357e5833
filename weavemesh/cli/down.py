"""Stop the agent and remove the tunnels, but keep identity and addresses.

Group: removal
"""

import argparse

from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk
from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of, print_sentences, state_dir
from weavemesh.ipam.requests import LEAVE


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh down",
        more="Running containers have no connection until the next `weavemesh up`. This also works if the agent hangs "
        "or does not run.",
    )
    command.add_argument(
        "--leave", action="store_true", help="first give the addresses to other hosts, then also delete the identity"
    )
    command.add_json()
    command.add_state_dir()
    command.add_argument("--interface", help="name of the WireGuard device (default: that of the last start)")


def run(arguments: argparse.Namespace) -> int:
    """Stop the agent and remove its devices, routes and rules. Identity and addresses stay, except with `--leave`.

    Running containers keep their interfaces, but lose the connection. Routes prevent that their packets to the mesh
    leave the host unencrypted. `up` connects the containers again.
    """
    if arguments.leave:
        return _leave(arguments)
    print_sentences(removal.down(arguments, keep_pods=True), as_json=arguments.json)
    return 0


def _leave(arguments: argparse.Namespace) -> int:
    """Give the addresses to other peers, then do the same as `reset`. UserError, with nothing removed."""
    removal.refuse_foreign_files(state_dir(arguments))
    if full_disk(state_dir(arguments)):
        # The agent would give up its tunnels, but could not tell the others.
        raise UserError(
            f"the disk that holds {state_dir(arguments)} is full, so this host cannot give its addresses away",
            remedy="free some space there; or run `weavemesh reset` here, and `weavemesh rmpeer` on another host",
            code=DISK_FULL,
        )
    left = agent_of(arguments).ask(LEAVE)
    print_sentences([*left.sentences, *removal.remove_from_host(arguments)], as_json=arguments.json)
    return 0
