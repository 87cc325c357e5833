"""Removes weavemesh from a node, in an order that lets the kubelet still delete the remaining pods."""

import asyncio
import time
from pathlib import Path

import click

from weavemesh.agent.cleanup import names_of_pods_left
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.agent_log import print_steps
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    bin_dir_option,
    conf_dir_option,
    state_dir_option,
)
from weavemesh.cli.shared.removal import Installed, remove_from_host
from weavemesh.cli.shared.render import print_note
from weavemesh.containers.cni import installation
from weavemesh.kube import boot_unit
from weavemesh.kube.wireguard_pod import become_idle
from weavemesh.linux import namespace_lock

POD_POLL_S = 2.0
"""Interval between checks of whether all pods on the node have been deleted."""
NAMED_PODS_MAX = 10
"""Maximum number of pods to name in one line of the log."""
STALLED_ROLLOUT = (
    "until then, this node keeps weavemesh's routes and rules. If the next network has the same address range, its "
    "pods here cannot reach those of other nodes, so `kubectl rollout restart` and `kubectl drain` can stall; "
    "delete the old pods with `kubectl delete pod` instead"
)
AGENT_REMEDY = (
    "delete the DaemonSet weavemesh; if this machine runs weavemesh outside Kubernetes, keep the uninstaller off it "
    "with a nodeSelector"
)


@click.command(cls=Command, example="kubernetes uninstall", has_json=False)
@state_dir_option
@bin_dir_option
@conf_dir_option
@click.option("--no-wait", is_flag=True, help="do not wait for the pods")
@click.option("--stay", is_flag=True, help="then keep running, as a pod of a DaemonSet must")
@click.pass_obj
def uninstall(
    cli: Invocation, *, state_dir: str | None, bin_dir: str, conf_dir: str, no_wait: bool, stay: bool
) -> None:
    """Wait for this node's pods to be deleted, then remove weavemesh from the node."""
    if not no_wait:
        _wait_for_agent(cli.run_dir)
    print_steps(installation.retire_configuration(Path(conf_dir)))
    # The kubelet can delete a pod only while the CNI configuration and executable still exist.
    if not no_wait:
        _wait_for_pods()
    left = asyncio.run(names_of_pods_left())
    print_steps(installation.remove_configuration(Path(conf_dir), force=True))
    print_steps(boot_unit.remove_loader(Path(bin_dir)) + boot_unit.remove_units())
    print_steps(remove_from_host(Installed(cli, state_dir)))
    if not left:
        print_steps(installation.remove_executables(Path(bin_dir)))
        print_steps(installation.remove_results(installation.RESULTS))
    print_steps(["weavemesh is removed from this node"])
    if stay:
        become_idle()


def _wait_for_agent(run_dir: Path) -> None:
    """Wait while an agent runs that this process cannot stop, such as one in another pod."""
    is_reported = False
    while True:
        try:
            if RunningAgent.find(run_dir) is None:
                namespace_lock.refuse_other_agent()
        except UserError as error:
            if isinstance(error.__cause__, OSError):
                raise
            if not is_reported:
                print_note(f"waiting, because {error.sentence}: {AGENT_REMEDY}")
            is_reported = True
            time.sleep(POD_POLL_S)
        else:
            return


def _wait_for_pods() -> None:
    """Wait until no pod has an interface of weavemesh, and name the remaining pods whenever they change."""
    reported: list[str] = []
    while pods := asyncio.run(names_of_pods_left()):
        if pods != reported:
            names = ", ".join(pods[:NAMED_PODS_MAX]) + (", …" if len(pods) > NAMED_PODS_MAX else "")
            count = f"{len(pods)} {'pod' if len(pods) == 1 else 'pods'}"
            print_note(f"waiting for {count} of this node to be deleted: {names}")
            print_note(STALLED_ROLLOUT)
        reported = pods
        time.sleep(POD_POLL_S)
