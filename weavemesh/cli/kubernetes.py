"""Commands that the pods of weavemesh run on Kubernetes (see `weavemesh manifest`).

The logic is in `weavemesh.kube`. This module adds the folders, the CNI plugin and the process.

Group: kubernetes
"""

import argparse
import asyncio
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.command import Command, Run
from weavemesh.cli.shared.output import agent_of, print_note, print_sentences, print_to_log, run_dir, state_dir
from weavemesh.cni import installation
from weavemesh.config.options import environment_options

POD_POLL_S = 2.0
"""Time between two checks whether all pods of the node are deleted."""


def declare(command: Command) -> None:
    command.has_commands(
        example="weavemesh kubernetes ready",
        more="Options of `weavemesh up` are set as environment variables. The API server names the other nodes.",
    )

    def add_part(name: str, run: Run, summary: str) -> Command:
        part = command.add_command(name, summary)
        part.runs(run, example=f"weavemesh kubernetes {name}")
        return part

    agent = add_part("agent", _agent, "run the agent of this node")
    wireguard = add_part("wireguard", _wireguard, "run wireguard-go for the agent if the kernel has no WireGuard")
    wireguard.add_argument("--interface", default="wm0", help="name of the WireGuard device (default: wm0)")
    add_part("alive", _alive, "check whether the agent of this node answers (liveness probe)")
    add_part("ready", _ready, "check whether this node is in the mesh (startup probe)")
    uninstall = add_part("uninstall", _uninstall, "remove weavemesh from this node when its pods are deleted")
    uninstall.add_argument("--no-wait", dest="wait", action="store_false", help="do not wait for the pods")
    uninstall.add_argument("--stay", action="store_true", help="then keep running, as a pod of a DaemonSet must")
    for part in (agent, uninstall):
        part.add_state_dir()
        part.add_cni_folders()
        part.set_defaults(interface=None)


def _agent(arguments: argparse.Namespace) -> int:
    """Run the agent of this node until it is stopped."""
    from weavemesh.agent.agent import run_agent
    from weavemesh.config.weavenet import translate
    from weavemesh.kube.agent import Folders, Installer, run_on_node

    variables, sentences = translate(os.environ)
    os.environ.update(variables)
    _print(sentences)
    environment = dict(os.environ)  # the agent removes the secret from os.environ, and a restart needs it
    folders = Folders(state_dir(arguments), run_dir(arguments))
    bin_dir, conf_dir = Path(arguments.bin_dir), Path(arguments.conf_dir)
    chain, missing = installation.chained_plugins(bin_dir, in_container=True)
    installer = Installer(
        executables=lambda: _print(installation.install_executables(bin_dir) + installation.install_loopback(bin_dir)),
        configuration=lambda: _print(
            [*missing.values(), *installation.install_configuration(conf_dir, force=True, chain=chain)]
        ),
        missing_plugins=tuple(missing),
    )
    restart = run_on_node(
        environment_options(os.environ),
        folders,
        environment=os.environ,
        installer=installer,
        run_agent=run_agent,
        say=print_to_log,
    )
    if restart is not None:
        _restart(arguments, environment, has_left=restart == "left")
    return 0


def _restart(arguments: argparse.Namespace, environment: dict[str, str], *, has_left: bool) -> NoReturn:
    """Run the same command with the same environment again; after leaving the mesh, without the old state."""
    if has_left:
        from weavemesh.cli.shared.removal import remove_from_host

        _print(["this peer has left the mesh and starts again as a new peer", *remove_from_host(arguments)])
    os.execve(sys.executable, sys.orig_argv, environment)


def _wireguard(arguments: argparse.Namespace) -> int:
    """Run wireguard-go for the agent of this node if the kernel has no WireGuard."""
    from weavemesh.kube.wireguard_pod import become_idle, become_wireguard, is_needed

    if not asyncio.run(is_needed()):
        _print(["the kernel of this node has WireGuard, so this pod has nothing to do"])
        become_idle()
    _print(["the kernel of this node has no WireGuard, so this pod runs wireguard-go"])
    become_wireguard(arguments.interface)


def _alive(arguments: argparse.Namespace) -> int:
    """Liveness probe: the exit status is 0 if the agent answers."""
    agent_of(arguments).ask(READY)
    return 0


def _ready(arguments: argparse.Namespace) -> int:
    """Startup probe: the exit status is 0 if the agent is in the mesh. Otherwise it prints what the agent waits for."""
    readiness = agent_of(arguments).ask(READY)
    if readiness.refusal is not None:
        raise UserError.of(readiness.refusal)
    print_sentences(readiness.steps[-1:], as_json=False)
    return 0 if readiness.ready else 1


def _uninstall(arguments: argparse.Namespace) -> int:
    """Remove weavemesh from this node, in an order in which pods can still be deleted."""
    from weavemesh.agent.cleanup import pods_left
    from weavemesh.cli.shared.removal import remove_from_host

    _print(installation.retire_configuration(Path(arguments.conf_dir)))
    # The kubelet can delete a pod only while the configuration and the executable exist.
    while left := asyncio.run(pods_left()):
        print_note(f"waiting for {left} {'pod' if left == 1 else 'pods'} of this node to be deleted")
        if not arguments.wait:
            break
        time.sleep(POD_POLL_S)
    _print(installation.remove_configuration(Path(arguments.conf_dir), force=True))
    _print(remove_from_host(arguments))
    if not left:
        _print(installation.remove_executables(Path(arguments.bin_dir)))
        _print(installation.remove_results(installation.RESULTS))
    _print(["weavemesh is removed from this node"])
    if arguments.stay:
        from weavemesh.kube.wireguard_pod import become_idle

        become_idle()
    return 0


def _print(sentences: Sequence[str]) -> None:
    print_sentences(sentences, as_json=False)
