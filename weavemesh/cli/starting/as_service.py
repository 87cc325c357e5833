"""Runs the agent as the main process of its systemd service or of its container."""

import errno
import os

from weavemesh.agent import systemd_service
from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import new_host
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.starting import by_hand, preparation
from weavemesh.cli.starting.start import Start
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.options import Options
from weavemesh.config.resolution import well_formed
from weavemesh.config.start_checks import PlannedStart
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret

_NO_RESTART_STATUS = 2
"""Exit status after which systemd does not restart the service. Invalid options exit with the same status."""


def run(start: Start, arguments: Options) -> None:
    """Run the agent until it stops, replacing an agent that was started manually."""
    _complete_environment(start)
    run_dir, is_configured = start.cli.run_dir, False
    try:
        config = _configure(start, arguments)
        is_configured = True
        # In a container, never stop a running agent to take its place. Two containers that restart automatically would
        # kill each other's agent forever.
        running = None if systemd_service.is_container(os.environ) else RunningAgent.find(run_dir)
        if running is not None and Service.in_charge(run_dir, agent_pid=running.pid) is None:
            print_note(f"the service takes over: {running.end()}")
        by_hand.run_agent_here(config)
    except UserError as error:
        if isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EROFS:
            how = "create it and add `ReadWritePaths=` with `systemctl edit`"
            if systemd_service.is_container(os.environ):
                how = "mount it in the container"
            error.extend_remedy(f" (for a directory of your own, {how})")
            error.is_permanent = True
        if error.is_permanent:
            error.exit_status = _NO_RESTART_STATUS
        systemd_service.report_failure(run_dir, error=error)
        # Only systemd sees an exit status that is changed from here on, because `report_failure` has already passed the
        # status to any waiting `weavemesh up`.
        if systemd_service.needs_operator(error, is_configured=is_configured):
            error.exit_status = _NO_RESTART_STATUS
        raise


def _complete_environment(start: Start) -> None:
    try:
        preparation.check_privileges()
        systemd_service.add_skipped_variables(os.environ)
    except UserError as error:
        error.exit_status = _NO_RESTART_STATUS
        systemd_service.report_failure(start.cli.run_dir, error=error)
        raise


def _configure(start: Start, arguments: Options) -> AgentConfig:
    """Return the configuration of the unit, with what `weavemesh up` has asked for. The secret must be usable."""
    request = systemd_service.start_request(start.cli.run_dir)
    start.no_resume |= request.no_resume
    start.given_state_dir = start.given_state_dir or request.state_dir
    # The agent will leave the unit's working directory.
    paths = well_formed(os.environ).only(("secret_file", "proxy_password_file"))
    environment = {**os.environ, **paths.with_absolute_paths().variables()}
    sources = start.stored(is_service=True).of_service(command=arguments, environment=environment)
    planned = PlannedStart(sources.with_request(request.options), state_dir=start.state_dir, run_dir=start.cli.run_dir)
    preparation.note_first_join(planned, new_host.NO_STEPS, state_dir=start.state_dir)
    config = start.configure(planned, arguments=arguments)
    if ENVIRONMENT not in os.environ and not os.path.exists(config.secret_file):
        raise UserError(
            f"the service finds no cluster secret in {config.secret_file}",
            remedy="run `weavemesh up` with --invitation, or with --init on the first host, or copy the secret "
            "there (the service sees no files in home directories and in /tmp)",
            exit_status=_NO_RESTART_STATUS,
        )
    ClusterSecret.load(config.secret_file, environment=dict(os.environ), force=config.force_weak_secret)
    return config
