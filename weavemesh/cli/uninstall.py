"""`weavemesh uninstall` stops the agent and undoes its network setup.

It removes the tunnels, the containers' interfaces, the engines' networks and the CNI plugin.
"""

import click

from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    interface_option,
    state_dir_option,
)
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.stop import stop_agent
from weavemesh.containers.cni import installation
from weavemesh.linux import namespace_lock
from weavemesh.mesh.guard import boot_check


@click.command(cls=Command, example="uninstall")
@state_dir_option
@interface_option
@click.pass_obj
def uninstall(cli: Invocation, state_dir: str | None, interface: str | None) -> Result:
    """Like `down`, but also remove container interfaces, the engines' networks and the CNI plugin.

    Run this command before deleting the program; the Debian package runs it automatically. This host's identity,
    addresses, cluster secret and options are kept.
    """
    refuse_in_pod("uninstall")
    removal.require_root()
    done = stop_agent(cli.run_dir)
    namespace_lock.refuse_other_agent()
    try:
        done += installation.remove_everywhere()
    # Remove the network even if removing the plugin failed, because the package is deleted either way.
    finally:
        installed = removal.Installed(cli, state_dir, interface)
        done += removal.remove_network(installed, keep_pods=False, is_uninstalling=True)
    boot_check.stop_unit()
    done += removal.remove_run_files(cli.run_dir) + removal.remove_deferred_deletes()
    return sentences(done, notes=removal.notes())
