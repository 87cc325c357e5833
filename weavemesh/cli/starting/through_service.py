"""Starts the agent through the systemd service or the container that manages it, and waits until it is ready."""

import os
import shlex
import time
from contextlib import suppress

from weavemesh.agent import systemd_service
from weavemesh.agent.systemd_service import Service, StartRequest
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.start_progress import StartProgress
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.starting import outcome
from weavemesh.cli.starting.start import Start
from weavemesh.config import options_file
from weavemesh.config.agent_config import changed_options
from weavemesh.config.options import KEPT, Options, flag_of, merge
from weavemesh.config.start_checks import PlannedStart, raise_first
from weavemesh.credentials.cluster_secret import ENVIRONMENT

_SERVICE_START_S = 30.0
"""Minimum time allowed for the service's agent to respond, so that a short --wait does not fail on a busy host."""


def start_service(start: Start, given: Options, service: Service) -> Result:
    """Start the service and wait until its agent is ready. If the start fails, the service is left stopped."""
    state = service.folder("state") or start.state_dir
    if start.given_state_dir and state != start.state_dir:
        raise UserError(f"{service.unit.name} has the state directory {state}", remedy="leave out --state-dir")
    if hidden := service.sandbox.hides(state):
        # With a private /tmp, the service would even start, but as a new host each time.
        sentence = f"the service cannot use the state directory {state}, because its sandbox hides {hidden}"
        raise UserError(sentence, remedy=f"move it to {DEFAULT_STATE_DIR}, and name that with --state-dir")
    start.given_state_dir = str(state)
    planned = start.plan(start.stored(), service, given=given)
    refuse_lost_options(given, planned, service)
    start.prepare(planned)
    if start.no_resume and planned.resolved.options.targets != given.targets:
        print_note(f"the hosts in {options_file.PATH} apply despite --no-resume; run `weavemesh set --unset targets`")
    print_note(f"starting {service.unit.name}")
    service.start(StartRequest(options=given.only(KEPT), no_resume=start.no_resume, state_dir=str(state)))
    try:
        result = _await_service(start, service)
    except KeyboardInterrupt:
        service.stop()
        print_note(outcome.INTERRUPTED)
        raise
    is_disabled = service.unit.name == systemd_service.UNIT and not service.unit.is_enabled
    return result._replace(hints=[outcome.NOT_AT_BOOT] if is_disabled else [])


def await_start(start: Start, service: Service) -> Result:
    """Wait for a start that an earlier command or the boot has begun."""
    print_note(f"{service.unit.name} is already starting")
    service.resume()
    return _await_service(start, service)


def refuse_lost_options(given: Options, planned: PlannedStart, service: Service) -> None:
    """Raise UserError if an option or secret that was given to this command would be lost at the next boot."""
    raise_first(planned.invalid_values())
    effective = planned.resolved.options
    # Targets are added to those of the service.
    if names := set(changed_options(effective, wanted=merge(given, effective))) - {"targets"}:
        words = shlex.join(given.only(names).arguments()) or f"--unset {flag_of(min(names))[2:]}"
        remedy = f"run `weavemesh set {words}`, then `weavemesh stop` and `weavemesh up`"
        raise UserError(
            f"{service.unit.name} manages the agent, and takes its options from {options_file.PATH}",
            remedy=remedy,
        )
    if os.environ.get(ENVIRONMENT) not in (None, service.environment.get(ENVIRONMENT)):
        raise UserError(
            f"{service.unit.name} manages the agent, and does not get the variable {ENVIRONMENT}",
            remedy="write the secret to a file that only root can read, name it with --secret-file, and unset the "
            "variable",
        )


def _await_service(start: Start, service: Service) -> Result:
    """Wait until the service's agent is ready.

    Raises UserError if the deadline passes, if the agent cannot become ready, or if the service fails. Only a service
    that has failed is stopped.
    """
    progress = StartProgress(start.cli.agent(timeout_s=0), outcome.progress())
    deadline = start.deadline(answer_s=_SERVICE_START_S)
    while (failure := service.failure()) is None:
        with suppress(UserError):
            progress.poll()
        if progress.refusal is not None:
            raise UserError.of(progress.refusal)
        if progress.is_ready:
            return outcome.ready(start, [progress.last_step])
        if deadline.has_passed(progress):
            running = RunningAgent.find(start.cli.run_dir)
            if running is not None and progress.has_answered:
                return outcome.not_ready(start, running.pid, progress.last_step, waited_s=deadline.waited_s)
            if start.wait_s == 0:
                return sentences([f"{service.unit.name} is still starting; {outcome.HOW_TO_WAIT}"])
            raise UserError(
                f"the agent is still starting after {deadline.waited_s:.0f} s",
                remedy=f"{outcome.HOW_TO_WAIT}; {service.delay_advice}",
            )
        time.sleep(outcome.POLL_S)
    service.stop()
    raise failure
