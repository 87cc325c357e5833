"""`weavemesh down` stops the agent and removes the tunnels, but keeps the host's identity and addresses."""

from contextlib import suppress

import click

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk
from weavemesh.cli.shared import removal
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    interface_option,
    state_dir_option,
)
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.stop import lease_warnings
from weavemesh.containers.ipam.requests import LEAVE
from weavemesh.linux import container_host, systemd


@click.command(cls=Command, example="down")
@click.option("--leave", is_flag=True, help="first give the addresses to other hosts, then also delete the identity")
@state_dir_option
@interface_option
@click.pass_obj
def down(cli: Invocation, *, leave: bool, state_dir: str | None, interface: str | None) -> Result:
    """Stop the agent and remove the tunnels, but keep this host's identity and addresses.

    Running containers lose connectivity until the next `weavemesh up`. Mesh routes are also removed, so this host's own
    traffic to the mesh and to routed networks follows the default route, unencrypted.

    To keep the routes and tunnels, use `weavemesh stop` instead. Both commands work even if the agent is unresponsive
    or not running.
    """
    refuse_in_pod("down")
    installed = removal.Installed(cli, state_dir, interface)
    if not leave:
        # Containers keep their interfaces, but the interfaces are brought down so that no packet can leave unencrypted.
        done, notes = removal.down(installed, keep_pods=True), removal.notes()
        # Damaged state must not make the command fail.
        with suppress(UserError, OSError):
            notes += lease_warnings(installed.state_dir)
        return sentences(done, notes=notes)
    removal.refuse_foreign_files(installed.state_dir)
    if full_disk(installed.state_dir):
        # Refuse to leave the mesh on a full disk, because the agent would tear down its tunnels without being able to
        # notify the other hosts.
        raise UserError(
            f"the disk that holds {installed.state_dir} is full, so this host cannot give its addresses away",
            remedy="free some space there; or run `weavemesh reset` here, and `weavemesh rmpeer NAME` on another host",
            code=DISK_FULL,
        )
    left = cli.agent().ask(LEAVE)
    return sentences([*left.sentences, *_stay_out(cli), *removal.remove_from_host(installed)], notes=removal.notes())


def _stay_out(cli: Invocation) -> list[str]:
    """Keep the service from starting at boot, when it would join again as a new host. Return what to tell the user."""
    if container_host.is_reachable():
        return ["warning: if systemd starts the agent's container, remove that unit, or the next boot joins again"]
    running = RunningAgent.find(cli.run_dir)
    service = Service.in_charge(cli.run_dir, agent_pid=running.pid if running else None)
    if service is None or not service.unit.is_enabled:
        return []
    try:
        systemd.disable(service.unit.name)
    except UserError as error:
        return [f"warning: the next boot joins again, because {error.sentence}"]
    return [f"disabled {service.unit.name}, so that the next boot does not join again"]
