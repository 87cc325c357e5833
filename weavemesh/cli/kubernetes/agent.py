"""Runs the agent in a node's pod, and installs the CNI plugin on that node."""

import os
import sys
from pathlib import Path

import click

from weavemesh.agent import fresh_start
from weavemesh.agent.agent import run_agent
from weavemesh.cli.shared.agent_log import print_steps, print_to_log
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    bin_dir_option,
    conf_dir_option,
    state_dir_option,
)
from weavemesh.cli.shared.removal import Installed, reset_node_state
from weavemesh.config.options import environment_options
from weavemesh.config.weavenet import translate
from weavemesh.containers.cni import installation
from weavemesh.kube import boot_unit
from weavemesh.kube.agent import Folders, Installer, run_on_node
from weavemesh.linux import namespace_lock
from weavemesh.mesh.guard import node_check


@click.command(cls=Command, example="kubernetes agent", has_json=False)
@state_dir_option
@bin_dir_option
@conf_dir_option
@click.pass_obj
def agent(cli: Invocation, *, state_dir: str | None, bin_dir: str, conf_dir: str) -> None:
    """Run the agent on this node."""
    namespace_lock.refuse_other_agent()
    variables, notes = translate(os.environ)
    os.environ.update(variables)
    print_steps(notes)
    # Copy the environment for a later restart, because the agent removes the secret from os.environ.
    environment = dict(os.environ)
    folders = Folders(cli.state_dir(state_dir), cli.run_dir)
    if fresh_start.is_requested(folders.state):
        print_steps(reset_node_state(Installed(cli, state_dir)))
    executables, configurations = Path(bin_dir), Path(conf_dir)
    # An earlier pod may have installed the unit. This one lacks the mount to remove it.
    if node_check.read_report() is None:
        print_steps(boot_unit.remove_loader(executables))
    chain, lacking = installation.chained_plugins(executables, in_container=True)
    installer = Installer(
        executables=lambda: print_steps(
            installation.install_executables(executables) + installation.install_loopback(executables)
        ),
        configuration=lambda: print_steps([*lacking, *installation.update_configuration(configurations, chain=chain)]),
        missing_plugins=installation.missing_plugins(configurations, chain=chain),
    )
    restart = run_on_node(
        environment_options(os.environ),
        folders,
        environment=os.environ,
        installer=installer,
        run_agent=run_agent,
        say=print_to_log,
    )
    if restart is not None or fresh_start.is_requested(folders.state):
        os.execve(sys.executable, sys.orig_argv, environment)
