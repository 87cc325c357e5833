"""`weavemesh up` starts the agent and joins the mesh, or connects a running agent to more hosts.

All options are validated before anything is started. The steps are in `weavemesh.cli.starting`.
"""

import os
from contextlib import suppress
from typing import Any

import click
from click.core import ParameterSource

from weavemesh.access.invitations import token
from weavemesh.agent import systemd_service
from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.start_deadline import DEFAULT_WAIT_S
from weavemesh.api.start_progress import REPORT_ENV
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import completion, new_host
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import agent_options, given_options, option_name, state_dir_option
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.result import Result
from weavemesh.cli.shared.targets import refuse_mistaken_words
from weavemesh.cli.starting import as_service, by_hand, preparation, running_agent, through_service
from weavemesh.cli.starting.start import Start
from weavemesh.config.options import Options


def _seconds(text: str) -> float:
    with suppress(ValueError):
        if 0 <= float(text) <= 86400:
            return float(text)
    raise click.BadParameter("write a number between 0 and 86400")


@click.command(cls=Command, example="up host1 host2:7000 --nickname web3", params=agent_options())
@click.argument(
    "targets",
    nargs=-1,
    metavar="[HOST[:PORT]]...",
    help="a host of the mesh; the other hosts are found automatically",
    shell_complete=completion.HOSTS,
)
@click.option("--init", is_flag=True, help="on the first host: create the cluster secret and the admin key")
@click.option("--invitation", metavar="TEXT", help="join with this text from `weavemesh invite`")
@click.option("--enable", is_flag=True, help="start at each boot, and store the options")
@click.option(
    "--unset",
    multiple=True,
    type=option_name,
    metavar="OPTION",
    help="remove a stored option; prefer `weavemesh set --unset`",
)
@click.option("--foreground", is_flag=True, help="run the agent in this process, as in a systemd service")
@click.option("--no-resume", is_flag=True, help="do not use the kept hosts and options")
@click.option(
    "--wait",
    type=_seconds,
    default=DEFAULT_WAIT_S,
    metavar="SECONDS",
    help="wait at most this long until the agent is ready; 0: do not wait (default: 30, or up to 300 on a slow host)",
)
@state_dir_option
@click.pass_obj
def up(
    cli: Invocation,
    /,
    *,
    init: bool,
    invitation: str | None,
    enable: bool,
    unset: tuple[str, ...],
    foreground: bool,
    no_resume: bool,
    wait: float,
    state_dir: str | None,
    **given: Any,
) -> Result | None:
    """Start the agent and join the mesh, or connect a running agent to more hosts.

    On the first start, a new mesh is created if no hosts are given. New hosts that list each other form a single mesh
    together.

    Each option also has a variable, such as WEAVEMESH_MTU for --mtu. An argument or a variable wins for this start, and
    otherwise what is stored applies. This command stores the hosts, ranges, port and a few other options;
    `weavemesh set` stores any. If the systemd service is enabled, this command starts the service.
    """
    is_default_wait = click.get_current_context().get_parameter_source("wait") is ParameterSource.DEFAULT
    start = Start(cli, state_dir, no_resume, None if is_default_wait else wait)
    steps = _steps(new_host.Steps(init, invitation, enable, unset), in_foreground=foreground)
    options = given_options(given).with_absolute_paths()
    is_spawned = REPORT_ENV in os.environ
    if foreground and not is_spawned and systemd_service.is_this_process(os.environ):
        as_service.run(start, options)
        return None
    if not foreground:
        refuse_mistaken_words(options.targets or ())
    preparation.check_privileges()
    # The command that has spawned a background agent has already done this.
    if not is_spawned:
        options = preparation.set_up(start, steps, options, in_foreground=foreground)
    if foreground:
        by_hand.run_in_foreground(start, options)
        return None
    return _start(start, options, restarts=enable)


def _steps(steps: new_host.Steps, *, in_foreground: bool) -> new_host.Steps:
    """Return the steps of the command line, with the invitation of the variable. Raises UserError if they conflict."""
    if in_foreground or steps != new_host.NO_STEPS:
        refuse_in_pod("up")
    if steps.init and steps.invitation is not None:
        raise UserError("--init creates a mesh, but --invitation joins one", remedy="leave one out", exit_status=2)
    if in_foreground and (steps.enable or steps.invitation is not None):
        remedy = f"leave out --enable, and give an invitation in {token.VARIABLE}"
        raise UserError("--foreground takes neither --enable nor --invitation", remedy=remedy, exit_status=2)
    # Remove the invitation from the environment, so that the agent does not inherit it.
    from_variable = os.environ.pop(token.VARIABLE, None) or None
    return steps._replace(invitation=from_variable) if steps.invitation is None else steps


def _start(start: Start, given: Options, *, restarts: bool) -> Result:
    """Start the agent, or pass the targets to one that runs. With `restarts`, the service replaces a running agent."""
    running = RunningAgent.find(start.cli.run_dir)
    if running is None:
        refuse_in_pod("up")
    service = Service.in_charge(start.cli.run_dir, agent_pid=running.pid if running else None)
    is_of_service = running is not None and service is not None and service.unit.main_pid == running.pid
    if running is not None and not (service and (restarts or service.is_failing)):
        running_agent.refuse_other_options(start, given, running.pid, service if is_of_service else None)
        return running_agent.connect(start, given, running.pid)
    if service is None:
        return by_hand.start_in_background(start, given)
    if restarts and running is not None and not is_of_service:
        running.end()
    # A bare `up` is the way to wait for a slow start. A restart would lose its progress and the hosts to join.
    changes_start = restarts or start.no_resume or start.given_state_dir or given.given()
    if running is None and service.is_starting and not changes_start:
        return through_service.await_start(start, service)
    return through_service.start_service(start, given, service)
