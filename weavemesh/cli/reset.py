"""`weavemesh reset` stops the agent, removes the tunnels, and deletes the host's identity and addresses."""

import click

from weavemesh.base.own_pod import is_in_pod
from weavemesh.cli.reset_node import reset_agent
from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    interface_option,
    state_dir_option,
)
from weavemesh.cli.shared.result import Result, sentences


@click.command(cls=Command, example="reset")
@state_dir_option
@interface_option
@click.pass_obj
def reset(cli: Invocation, state_dir: str | None, interface: str | None) -> Result:
    """Like `down`, but also delete this host's identity and addresses.

    The next `weavemesh up` starts as a new host. Nothing is deleted if the state directory contains files that do not
    belong to weavemesh. On Kubernetes, the agent archives its state and restarts.
    """
    if is_in_pod():
        return reset_agent(cli.agent())
    installed = removal.Installed(cli, state_dir, interface)
    removal.refuse_foreign_files(installed.state_dir)
    return sentences(removal.remove_from_host(installed), notes=removal.notes())
