"""Like down, but also remove the containers' interfaces, the Docker networks and the CNI plugin.

Group: removal
"""

import argparse

from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import print_sentences, run_dir
from weavemesh.cni import installation


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh uninstall",
        more="Run it before you delete the program. The Debian package does that. Identity, addresses, secret and "
        "options stay.",
    )
    command.add_json()
    command.add_state_dir()
    command.add_argument("--interface", help="name of the WireGuard device (default: that of the last start)")


def run(arguments: argparse.Namespace) -> int:
    """Remove all that would fail without the program. The state, the secret and the options stay."""
    removal.require_root()
    sentences = removal.stop_agent(run_dir(arguments))
    try:
        sentences += installation.remove_everywhere()
    finally:  # the package is removed also after a failure, so neither part may depend on the other
        sentences += removal.remove_network(arguments, keep_pods=False, all_docker_networks=True)
    sentences += removal.remove_run_files(run_dir(arguments)) + removal.remove_deferred_deletes()
    print_sentences(sentences, as_json=arguments.json)
    return 0
