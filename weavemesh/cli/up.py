"""`weavemesh up` starts the agent and joins the mesh, or connects a running agent to more hosts.

All options are validated before anything is started. To run the agent in the background, the command spawns itself with
`--foreground` (`weavemesh.agent.background`) and waits until that process is ready. If a systemd service manages the
agent, the command starts the service instead (`weavemesh.agent.systemd_service`).
"""

import asyncio
import errno
import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource
from msgspec.structs import replace

from weavemesh.access.admin.trust import TrustFiles
from weavemesh.access.invitations import token
from weavemesh.agent import boot, systemd_service
from weavemesh.agent.background import NotYet, StartingAgent, agent_command, agent_environment
from weavemesh.agent.stored_targets import storing
from weavemesh.agent.systemd_service import Service, StartRequest
from weavemesh.api.agent_process import RunningAgent, is_alive
from weavemesh.api.client import NOT_RUNNING_STATUS, STARTING_S, AgentStarting
from weavemesh.api.requests import READY
from weavemesh.api.start_deadline import DEFAULT_WAIT_S, SLOW_START_S_MAX, StartDeadline
from weavemesh.api.start_progress import REPORT_ENV, StartProgress
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration
from weavemesh.base.private_file import full_disk
from weavemesh.base.problem import Problem, by_severity
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.cli.shared import completion, new_host, planning, risky_changes, unusable_options
from weavemesh.cli.shared.agent_log import print_to_log
from weavemesh.cli.shared.command import Command, importing
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import agent_options, given_options, state_dir_option
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.render import print_note, render
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.shared.targets import reachable, refuse_mistaken_words
from weavemesh.config import carry_over, emptied_file, first_join, options, options_file, start_decisions
from weavemesh.config.agent_config import AgentConfig, ineffective_option_warnings
from weavemesh.config.kept import last_options, unchanged_options
from weavemesh.config.options import KEPT, LastStart, Options, merge
from weavemesh.config.resolution import ServiceUnit, Source, Sources, sources_of_start, well_formed
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.config.stored_sources import stored_sources
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret
from weavemesh.linux import namespace_lock
from weavemesh.linux.wireguard.datapath import data_path_change
from weavemesh.mesh.control.codes import OTHER_RANGE, RANGE_OVERLAP
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest
from weavemesh.operations.status.requests import BRIEF, STATUS

_CAP_NET_ADMIN = 12
"""Bit number of CAP_NET_ADMIN in the CapEff mask of /proc/self/status (see capabilities(7))."""

_NOT_AT_BOOT = "the mesh will not start after a reboot; `weavemesh up --enable` changes that"

_HOW_TO_WAIT = "`weavemesh up` waits until it is ready"

_OTHER_REMOVALS = {
    "admin": "run `weavemesh admin forget` instead",
    "route": "run `weavemesh route remove NETWORK` instead",
}
"""Options that `--unset` cannot remove because they are stored separately, each with the command to use instead."""

_POLL_S = 0.2
_SERVICE_START_S = 30.0
"""Minimum time allowed for the service's agent to respond, so that a short --wait does not fail on a busy host."""

_NO_RESTART_STATUS = 2
"""Exit status after which systemd does not restart the service. Invalid options exit with the same status."""


@dataclass
class _Start:
    """The options that control `weavemesh up` itself, as opposed to the agent."""

    cli: Invocation
    given_state_dir: str | None
    no_resume: bool
    wait_s: float | None
    """The value of --wait, or None if it was not given."""
    is_first: bool = False
    """True if the host had no address ring before this command."""

    @property
    def state_dir(self) -> Path:
        return self.cli.state_dir(self.given_state_dir)

    def deadline(self, *, answer_s: float = STARTING_S) -> StartDeadline:
        note = f"the agent is still starting; waiting up to {duration(SLOW_START_S_MAX)} for it"
        return StartDeadline(self.wait_s, answer_s=answer_s, on_extension=lambda: print_note(note))

    def stored(self) -> Sources:
        return stored_sources(state_dir=self.state_dir, run_dir=self.cli.run_dir, resume=not self.no_resume)

    def plan(
        self, stored: Sources, service: Service | None, *, given: Options, environment: Mapping[str, str]
    ) -> PlannedStart:
        return planning.planned_start(
            stored, service, given=given, environment=environment, state_dir=self.state_dir, run_dir=self.cli.run_dir
        )


def _seconds(text: str) -> float:
    with suppress(ValueError):
        if 0 <= float(text) <= 86400:
            return float(text)
    raise click.BadParameter("write a number between 0 and 86400")


def _unsettable(text: str) -> str:
    name = text.removeprefix("--").replace("-", "_")
    if name in _OTHER_REMOVALS:
        raise click.BadParameter(_OTHER_REMOVALS[name])
    if name in KEPT:
        raise click.BadParameter(f"run `weavemesh set --unset {options.flag_of(name)[2:]}` instead")
    if name not in options.FLAGS:
        raise click.BadParameter("name an option of `weavemesh up` without its dashes, like policy-from")
    return name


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
    type=_unsettable,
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

    Only the hosts, ranges, port and a few other options are kept; `weavemesh set` stores any. If the systemd service is
    enabled, this command starts the service. Each option also has a variable, such as WEAVEMESH_IPALLOC_RANGE for
    --ipalloc-range.
    """
    if init or enable or unset or foreground or invitation is not None:
        refuse_in_pod("up")
    is_default_wait = click.get_current_context().get_parameter_source("wait") is ParameterSource.DEFAULT
    start = _Start(cli, state_dir, no_resume, None if is_default_wait else wait)
    if init and invitation is not None:
        raise UserError("--init creates a mesh, but --invitation joins one", remedy="leave one out", exit_status=2)
    if foreground and (enable or invitation is not None):
        remedy = f"leave out --enable, and give an invitation in {token.VARIABLE}"
        raise UserError("--foreground takes neither --enable nor --invitation", remedy=remedy, exit_status=2)
    # Remove the invitation from the environment, so that the agent does not inherit it.
    from_variable = os.environ.pop(token.VARIABLE, None) or None
    invitation = from_variable if invitation is None else invitation
    is_service = foreground and REPORT_ENV not in os.environ and systemd_service.is_this_process(os.environ)
    arguments = given_options(given).with_absolute_paths()
    if is_service:
        _complete_environment(start)
        _run_as_service(start, arguments)
        return None
    if not foreground:
        refuse_mistaken_words(arguments.targets or ())
    _check_privileges()
    if enable:
        boot.forget_stale_unit()
    steps = new_host.Steps(init=init, invitation=invitation, enable=enable, unset=unset)
    # The command that has spawned a background agent has already done this.
    written = arguments if REPORT_ENV in os.environ else _set_up(start, steps, arguments, in_foreground=foreground)
    if foreground:
        _foreground(_prepare(start, _manual(start, written)))
        return None
    return _start(start, written, restarts=enable)


def _set_up(start: _Start, steps: new_host.Steps, arguments: Options, *, in_foreground: bool) -> Options:
    """Check the given options, carry out the steps, and return the written options.

    Those are the arguments and the variables of this command, and what the steps have added to them.
    """
    run_dir = start.cli.run_dir
    running = RunningAgent.find(run_dir)
    if running is None:
        namespace_lock.refuse_other_agent()
    has_steps = steps != new_host.NO_STEPS
    is_manual = in_foreground and not has_steps
    service = None if is_manual else Service.in_charge(run_dir, agent_pid=running.pid if running else None)
    try:
        stored = start.stored()
    except UserError:
        # Damaged files must not keep a running agent from connecting to more hosts.
        if running is None or has_steps:
            raise
        stored = Sources()
    if running is None and (steps.init or steps.invitation is not None) and first_join.is_pending(start.state_dir):
        # Either option chooses the mesh anew.
        stored = replace(stored, last=None)
    planned = start.plan(stored, service, given=Options(), environment={})
    # This command's options are checked, and used for the steps, even if a service would not inherit them.
    planned = planned.with_sources(replace(planned.sources, command_line=arguments, environment=dict(os.environ)))
    if running is None:
        _note_first_join(planned, steps, state_dir=(service and service.folder("state")) or start.state_dir)
    given = (Source.COMMAND_LINE, Source.VARIABLE)
    raise_first([found for found in planned.invalid_values() if planned.resolved.source(found.option) in given])
    start.is_first = MeshRanges.stored(start.state_dir) is None
    knows_ranges = steps.invitation is None and unusable_options.is_range_certain(planned)
    unusable_options.refuse_new(planned, knows_ranges=knows_ranges)
    if has_steps:
        return new_host.set_up(steps, planned, service=service, is_running=running is not None)
    return planned.resolved.options_from(*given).with_absolute_paths()


def _note_first_join(planned: PlannedStart, steps: new_host.Steps, *, state_dir: Path) -> None:
    """Save what a new host is meant to join, so that this holds for its next start even if this one fails."""
    if steps.init:
        first_join.forget(state_dir)
    valid = planned.resolved.written.without(found.option for found in planned.invalid_values())
    if steps.invitation is not None:
        with suppress(UserError):
            valid = replace(valid, targets=token.Invitation.parse(steps.invitation).targets)
    first_join.remember(state_dir, valid.with_absolute_paths())


def _manual(start: _Start, written: Options) -> PlannedStart:
    """Return the start of an agent that no service runs."""
    return start.plan(start.stored(), None, given=written, environment=os.environ)


def _start(start: _Start, written: Options, *, restarts: bool) -> Result:
    """Start the agent in the background or through systemd, or pass the targets to an agent that is already running.

    If `restarts` is True and a systemd service manages the agent, a running agent is stopped and started again by
    systemd.
    """
    cli = start.cli
    running = RunningAgent.find(cli.run_dir)
    if running is None:
        refuse_in_pod("up")
    service = Service.in_charge(cli.run_dir, agent_pid=running.pid if running else None)
    if running is not None and not (service and (restarts or service.is_failing)):
        runs_it = service is not None and service.unit.main_pid == running.pid
        _compare_with_running(start, written, running.pid, service if runs_it else None)
        return _connect_running(start, written, running.pid)
    if service is not None:
        if restarts and running is not None and service.unit.main_pid != running.pid:
            running.end()
        # A bare `up` is the way to wait for a slow start. A restart would lose its progress and the hosts to join.
        changes_start = restarts or start.no_resume or start.given_state_dir or written.given()
        if running is None and service.is_starting and not changes_start:
            return _resume_service(start, service)
        return _start_service(start, written, service)
    if options_file.variables() and options_file.agent() != cli.run_dir:
        print_note(
            f"{options_file.PATH} is not used: without the systemd service, it applies only after `weavemesh set`"
        )
    config = _prepare(start, _manual(start, written))
    return _background(start, config, written)._replace(hints=[_boot_hint(config)])


def _boot_hint(config: AgentConfig) -> str:
    """Say how to start at boot. It advises --enable only where that would be accepted."""
    try:
        boot.check(config)
    except UserError:
        return "the mesh will not start after a reboot, unless a service runs `weavemesh up --foreground`"
    return _NOT_AT_BOOT


def _configure(start: _Start, planned: PlannedStart, *, is_service: bool = False) -> AgentConfig:
    """Return the configuration for this start, and print which earlier options are kept and which are dropped.

    Raises UserError if an option is invalid.
    """
    state, sources, resolved = planned.state_dir, planned.sources, planned.resolved
    is_state_dir_kept = state != DEFAULT_STATE_DIR and not (
        start.given_state_dir or sources.agent_environment.get("WEAVEMESH_STATE_DIR")
    )
    if is_state_dir_kept:
        print_note(f"using the state directory of the last start, {state}")
    for sentence in carry_over.notes(resolved, earlier=unchanged_options(state, run_dir=planned.run_dir)):
        print_note(sentence)
    config = planned.config()
    for sentence in (
        *ineffective_option_warnings(config),
        *risky_changes.warnings(last_options(state), resolved.options, state_dir=state),
    ):
        print_note(sentence)
    unusable = unusable_options.unusable(config, knows_ranges=unusable_options.is_range_certain(planned))
    for warning in filter(None, (*unusable, emptied_file.problem(state))):
        print_note(f"warning: {warning}")
    if config.admin and TrustFiles.of(config).read().has_retired(config.admin):
        print_note("warning: --admin has no effect, because `weavemesh admin` has retired that key on this host")
    return replace(
        config,
        is_state_dir_kept=is_state_dir_kept,
        options_file=well_formed(sources.file) if sources.uses_file or is_service else None,
        launch=start_decisions.launch_of(sources, is_service=is_service),
    )


def _prepare(start: _Start, planned: PlannedStart) -> AgentConfig:
    """Return the agent's configuration, after checking that the cluster secret and any proxy password can be loaded.

    Prints a warning if a change of `--datapath` will interrupt the tunnels.
    """
    config = _configure(start, planned)
    raise_first(planned.hidden_files() or planned.unusable_files())
    if config.datapath != "auto" and (sentence := _data_path_change(config)):
        print_note(sentence)
    return config


def _check_privileges() -> None:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:") and not int(line.split()[1], 16) >> _CAP_NET_ADMIN & 1:
            if os.geteuid() != 0:
                raise UserError("weavemesh up must be run as root", remedy="try: sudo weavemesh up …")
            raise UserError(
                "the capability NET_ADMIN is missing, which is needed to configure networks",
                remedy="add it to this container, for example with --cap-add NET_ADMIN",
            )


def _data_path_change(config: AgentConfig) -> str | None:
    """Return a warning if this start will interrupt the tunnels by replacing the existing device, or else None."""
    return asyncio.run(data_path_change(config.interface, config.datapath))


def _foreground(config: AgentConfig) -> None:
    # Only the process that runs the agent pays for importing it.
    with importing():
        from weavemesh.agent.agent import run_agent  # noqa: PLC0415
        from weavemesh.agent.foreground import run_in_foreground  # noqa: PLC0415

    # Leave the working directory, so that the agent does not keep its file system from being unmounted.
    os.chdir("/")
    run_in_foreground(config, config.options, run_agent, environment=os.environ, say=print_to_log)


def _background(start: _Start, config: AgentConfig, written: Options) -> Result:
    folders = ["--run-dir", str(config.run_dir)]
    if not config.is_state_dir_kept:
        folders += ["--state-dir", str(config.state_dir)]
    resume = ["--no-resume"] if start.no_resume else []
    starting = StartingAgent.start(
        agent_command([*folders, *resume, *written.arguments()]),
        run_dir=config.run_dir,
        environment=agent_environment(os.environ),
    )
    deadline = start.deadline()
    try:
        outcome = starting.wait(deadline, on_progress=_progress())
    except KeyboardInterrupt:
        starting.give_up()
        _interrupted(config)
        raise
    starting.leave()
    if isinstance(outcome, Problem):
        raise UserError.of(outcome)
    if isinstance(outcome, NotYet):
        return _not_ready(start, starting.pid, outcome.sentence, waited_s=deadline.waited_s)
    return _ready(start, [outcome.sentence])


def _interrupted(config: AgentConfig) -> None:
    with suppress(UserError):
        options.discard_start(config.state_dir)
    print_note("stopped the agent again, before it was ready")


# With systemd


def _start_service(start: _Start, written: Options, service: Service) -> Result:
    """Start the service and wait until its agent is ready. If the start fails, the service is left stopped."""
    state = service.folder("state") or start.state_dir
    if start.given_state_dir and state != start.state_dir:
        raise UserError(f"{service.unit.name} has the state directory {state}", remedy="leave out --state-dir")
    if hidden := service.sandbox.hides(state):
        # With a private /tmp, the service would even start, but as a new host each time.
        sentence = f"the service cannot use the state directory {state}, because its sandbox hides {hidden}"
        raise UserError(sentence, remedy=f"move it to {DEFAULT_STATE_DIR}, and name that with --state-dir")
    start.given_state_dir = str(state)
    planned = start.plan(start.stored(), service, given=written, environment={})
    _refuse_lost_options(written, planned, service)
    config = _prepare(start, planned)
    if start.no_resume and planned.resolved.options.targets != written.targets:
        print_note(
            f"the hosts in {service.options_place} apply despite --no-resume; run `weavemesh set --unset targets`"
        )
    print_note(f"starting {service.unit.name}, with the options in {service.options_place}")
    service.start(StartRequest(options=planned.sources.request, no_resume=start.no_resume, state_dir=str(state)))
    try:
        result = _await_service(start, service)
    except KeyboardInterrupt:
        service.stop()
        _interrupted(config)
        raise
    is_disabled = service.unit.name == systemd_service.UNIT and not service.unit.is_enabled
    return result._replace(hints=[_NOT_AT_BOOT] if is_disabled else [])


def _resume_service(start: _Start, service: Service) -> Result:
    """Wait for a start that an earlier command or the boot has begun."""
    print_note(f"{service.unit.name} is already starting")
    service.resume()
    return _await_service(start, service)


def _refuse_lost_options(written: Options, planned: PlannedStart, service: Service) -> None:
    """Raise UserError if an option or secret that was given to this command would be lost at the next boot."""
    raise_first(planned.invalid_values())
    if names := start_decisions.ignored_by_service(written, effective=planned.resolved.options):
        words = shlex.join(written.only(names).arguments()) or f"--unset {options.flag_of(min(names))[2:]}"
        remedy = f"run `weavemesh set {words}`, then `weavemesh stop` and `weavemesh up`"
        raise UserError(
            f"{service.unit.name} manages the agent, and takes its options from {service.options_place}",
            remedy=remedy,
        )
    if os.environ.get(ENVIRONMENT) not in (None, service.environment.get(ENVIRONMENT)):
        raise UserError(
            f"{service.unit.name} manages the agent, and does not get the variable {ENVIRONMENT}",
            remedy="write the secret to a file that only root can read, name it with --secret-file, and unset the "
            "variable",
        )


def _await_service(start: _Start, service: Service) -> Result:
    """Wait until the service's agent is ready.

    Raises UserError if the deadline passes, if the agent cannot become ready, or if the service fails. Only a service
    that has failed is stopped.
    """
    progress = StartProgress(start.cli.agent(timeout_s=0), _progress())
    deadline = start.deadline(answer_s=_SERVICE_START_S)
    while (failure := service.failure()) is None:
        with suppress(UserError):
            progress.poll()
        if progress.refusal is not None:
            raise UserError.of(progress.refusal)
        if progress.is_ready:
            return _ready(start, [progress.last_step])
        if deadline.has_passed(progress):
            running = RunningAgent.find(start.cli.run_dir)
            if running is not None and progress.has_answered:
                return _not_ready(start, running.pid, progress.last_step, waited_s=deadline.waited_s)
            if start.wait_s == 0:
                return sentences([f"{service.unit.name} is still starting; {_HOW_TO_WAIT}"])
            raise UserError(
                f"the agent is still starting after {deadline.waited_s:.0f} s",
                remedy=f"{_HOW_TO_WAIT}; {service.delay_advice}",
            )
        time.sleep(_POLL_S)
    service.stop()
    raise failure


def _complete_environment(start: _Start) -> None:
    try:
        _check_privileges()
        systemd_service.add_skipped_variables(os.environ)
    except UserError as error:
        error.exit_status = _NO_RESTART_STATUS
        systemd_service.report_failure(start.cli.run_dir, error=error)
        raise


def _run_as_service(start: _Start, arguments: Options) -> None:
    """Run the agent as the service's main process, replacing an agent that was started manually."""
    run = start.cli.run_dir
    request = systemd_service.start_request(run)
    start.no_resume |= request.no_resume
    start.given_state_dir = start.given_state_dir or request.state_dir
    # The agent will leave the unit's working directory.
    paths = well_formed(os.environ).only(("secret_file", "proxy_password_file"))
    unit = ServiceUnit(command=arguments, environment={**os.environ, **paths.with_absolute_paths().variables()})
    is_configured = False
    try:
        sources = sources_of_start(start.stored(), given=request.options, environment={}, unit=unit)
        planned = PlannedStart(sources, state_dir=start.state_dir, run_dir=run)
        _note_first_join(planned, new_host.NO_STEPS, state_dir=start.state_dir)
        config = _configure(start, planned, is_service=True)
        if ENVIRONMENT not in os.environ and not os.path.exists(config.secret_file):
            raise UserError(
                f"the service finds no cluster secret in {config.secret_file}",
                remedy="run `weavemesh up` with --invitation, or with --init on the first host, or copy the secret "
                "there (the service sees no files in home directories and in /tmp)",
                exit_status=_NO_RESTART_STATUS,
            )
        ClusterSecret.load(config.secret_file, environment=dict(os.environ), force=config.force_weak_secret)
        is_configured = True
        # In a container, never stop a running agent to take its place. Two containers that restart automatically would
        # kill each other's agent forever.
        running = None if systemd_service.is_container(os.environ) else RunningAgent.find(run)
        if running is not None and Service.in_charge(run, agent_pid=running.pid) is None:
            print_note(f"the service takes over: {running.end()}")
        _foreground(config)
    except UserError as error:
        if isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EROFS:
            how = "create it and add `ReadWritePaths=` with `systemctl edit`"
            if systemd_service.is_container(os.environ):
                how = "mount it in the container"
            error.extend_remedy(f" (for a directory of your own, {how})")
            error.is_permanent = True
        if error.is_permanent:
            error.exit_status = _NO_RESTART_STATUS
        systemd_service.report_failure(run, error=error)
        # Only systemd sees an exit status that is changed from here on, because `report_failure` has already passed the
        # status to any waiting `weavemesh up`.
        if systemd_service.needs_operator(error, is_configured=is_configured):
            error.exit_status = _NO_RESTART_STATUS
        raise


# What `weavemesh up` does if an agent is already running


def _compare_with_running(start: _Start, written: Options, pid: int, service: Service | None) -> None:
    """Raise UserError if a given option differs from the running agent's value, because applying it needs a restart.

    If the agent runs with an option that this command omits, only a note is printed. A bare `up HOST` is the usual way
    to add a host, and must not fail.
    """
    running = last_options(start.state_dir)
    stored = stored_sources(state_dir=start.state_dir, run_dir=start.cli.run_dir, resume=False)
    stored = replace(stored, last=LastStart(options=running))
    planned = start.plan(stored, service, given=written, environment={})
    wanted = written
    if service is not None:
        _refuse_lost_options(written, planned, service)
        wanted = planned.resolved.written
    if start.given_state_dir and not state_files.LOCK.path(start.state_dir).exists():
        raise UserError(
            f"an agent already runs (process {pid}), with another --state-dir",
            remedy="stop it first with `weavemesh stop`, or choose another --run-dir for a second agent",
        )
    if start.no_resume:
        print_note("--no-resume has no effect on a running agent; stop it first with `weavemesh stop`")
    differences = start_decisions.compare_with_running(running, wanted=wanted, upcoming=planned.resolved.options)
    if changed := [options.flag_of(name) for name in differences.conflicting]:
        after = merge(wanted, replace(running, targets=None))
        for sentence in risky_changes.warnings(running, after, state_dir=start.state_dir):
            print_note(sentence)
        raise UserError(
            f"an agent already runs (process {pid}), with another {' and '.join(changed)}",
            remedy="run `weavemesh admin trust` with that key instead"
            if changed == ["--admin"]
            else "stop it first with `weavemesh stop`, which keeps the tunnels over UDP",
        )
    if names := differences.omitted:
        words = shlex.join(running.only(names).arguments()) or f"the default {options.flag_of(names[0])}"
        print_note(
            f"the agent still runs with {words}; to change that, restart it with `weavemesh stop` and `weavemesh up`"
        )


def _connect_running(start: _Start, given: Options, pid: int) -> Result:
    """Tell the running agent to connect to the given targets, and wait until it is ready."""
    deadline = start.deadline()
    progress = StartProgress(start.cli.agent(timeout_s=0))
    _await_answer(progress, deadline)
    if not given.targets:
        done: Sequence[str] = (f"the agent already runs (process {pid})",)
    elif progress.has_answered:
        done = _connect(start, given.targets, pid)
        progress.poll()
    else:
        raise UserError(
            f"the agent (process {pid}) is still starting, and cannot be given more hosts yet",
            remedy="run the same command again",
            exit_status=NOT_RUNNING_STATUS,
        )
    while not (progress.is_ready or progress.refusal or deadline.has_passed(progress)):
        try:
            progress.poll(wait_s=_POLL_S)
        except UserError:
            # On a slow host, a starting agent can be too busy to answer.
            if not is_alive(start.cli.run_dir):
                raise
            time.sleep(_POLL_S)
    if progress.refusal is not None:
        raise UserError.of(progress.refusal)
    if progress.is_ready:
        return _ready(start, [*done, progress.last_step])
    render(sentences(done), as_json=start.cli.as_json)
    return _not_ready(start, pid, progress.last_step, waited_s=deadline.waited_s)


def _await_answer(progress: StartProgress, deadline: StartDeadline) -> None:
    """Wait until a running agent listens on its socket, or the deadline passes. Raises UserError if the agent ends."""
    while not (progress.has_answered or deadline.has_passed(progress)):
        try:
            progress.poll()
        except AgentStarting:
            time.sleep(_POLL_S)


def _connect(start: _Start, given_targets: Sequence[str], pid: int) -> Sequence[str]:
    client = start.cli.agent()
    targets = reachable(given_targets, client)
    changed = storing(
        start.cli.run_dir, client, lambda agent: agent.ask(CONNECT, ConnectRequest(targets=targets)).sentences
    )
    return changed or (f"the agent (process {pid}) already connects to {', '.join(targets)}",)


def _ready(start: _Start, done: Sequence[str]) -> Result:
    disk_problem = full_disk(start.state_dir)
    problems = [disk_problem] if disk_problem else []
    overlaps: list[str] = []
    with suppress(UserError):
        problems += dict.fromkeys(start.cli.agent(timeout_s=0, notes_version=False).ask(READY).failures)
        overlaps = _overlap_warnings(start) if start.is_first else []
    notes = [str(problem) if problem is disk_problem else f"warning: {problem}" for problem in by_severity(problems)]
    return sentences(done, notes=[*notes, *overlaps])


def _overlap_warnings(start: _Start) -> list[str]:
    report = start.cli.agent(notes_version=False).ask(STATUS, BRIEF)
    lines = (text for label, text in report.lines if label == "Overlap")
    problems = (problem for problem in report.problems if problem.code == RANGE_OVERLAP.name)
    return [f"warning: {loss}" for loss in (*lines, *problems)]


def _not_ready(start: _Start, pid: int, waiting_for: str, *, waited_s: float) -> Result:
    if start.wait_s == 0:
        return sentences([f"the agent starts (process {pid})"])
    problem = _first_problem(start)
    remedy = f"it keeps trying, and {_HOW_TO_WAIT}; see `weavemesh status`, or stop it with `weavemesh stop`"
    raise UserError(
        f"the agent (process {pid}) is still starting, and is not ready after {waited_s:.0f} s: "
        f"{problem.sentence if problem else waiting_for}",
        remedy=problem.remedy if problem and problem.code == OTHER_RANGE.name else remedy,
    )


def _first_problem(start: _Start) -> Problem | None:
    """Return the agent's most important problem, if any. It is often more informative than the pending startup step."""
    try:
        report = start.cli.agent().ask(STATUS, BRIEF)
    except UserError:
        return None
    # A wrong range explains the other problems, such as overlaps with that range.
    wrong_range = [problem for problem in report.problems if problem.code == OTHER_RANGE.name]
    first = next(iter(wrong_range or report.problems), None)
    return first if first != report.agent.problem else None


def _progress() -> Callable[[str], None] | None:
    return (lambda step: print_note(f"  {step} …")) if sys.stderr.isatty() else None
