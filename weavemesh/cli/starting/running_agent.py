"""What `weavemesh up` does if an agent is running: it passes on the hosts, and waits until the agent is ready."""

import shlex
import time
from collections.abc import Sequence

from msgspec.structs import replace

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import is_alive
from weavemesh.api.client import NOT_RUNNING_STATUS, AgentStarting
from weavemesh.api.start_deadline import StartDeadline
from weavemesh.api.start_progress import StartProgress
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import risky_changes
from weavemesh.cli.shared.render import print_note, render
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.shared.targets import reachable
from weavemesh.cli.starting import outcome, through_service
from weavemesh.cli.starting.start import Start
from weavemesh.config import options_file
from weavemesh.config.agent_config import changed_options
from weavemesh.config.last_start import last_options, read_without_resuming
from weavemesh.config.options import Options, flag_of, merge
from weavemesh.config.resolution import Sources
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest


def refuse_other_options(start: Start, given: Options, pid: int, service: Service | None) -> None:
    """Raise UserError if a given option differs from the running agent's value, because applying it needs a restart.

    If the agent runs with an option that this command omits, only a note is printed. A bare `up HOST` is the usual way
    to add a host, and must not fail.
    """
    running = last_options(start.state_dir)
    # Damaged files must not keep a running agent from connecting to more hosts.
    last = replace(read_without_resuming(start.state_dir), is_new=False).keeping(running)
    planned = start.plan(Sources(file=options_file.variables(), last=last), service, given=given)
    wanted = given
    if service is not None:
        through_service.refuse_lost_options(given, planned, service)
        wanted = planned.resolved.written
    if start.given_state_dir and not state_files.LOCK.path(start.state_dir).exists():
        raise UserError(
            f"an agent already runs (process {pid}), with another --state-dir",
            remedy="stop it first with `weavemesh stop`, or choose another --run-dir for a second agent",
        )
    if start.no_resume:
        print_note("--no-resume has no effect on a running agent; stop it first with `weavemesh stop`")
    # A trusted key outlasts its option, and a running agent accepts more targets.
    upcoming = merge(planned.resolved.options, running.only(["admin"]))
    differing = [name for name in changed_options(running, wanted=upcoming) if name != "targets"]
    if changed := [flag_of(name) for name in differing if name in wanted.given()]:
        after = merge(wanted, replace(running, targets=None))
        for sentence in risky_changes.warnings(running, after, state_dir=start.state_dir):
            print_note(sentence)
        raise UserError(
            f"an agent already runs (process {pid}), with another {' and '.join(changed)}",
            remedy="run `weavemesh admin trust` with that key instead"
            if changed == ["--admin"]
            else "stop it first with `weavemesh stop`, which keeps the tunnels over UDP",
        )
    if differing:
        words = shlex.join(running.only(differing).arguments()) or f"the default {flag_of(differing[0])}"
        print_note(
            f"the agent still runs with {words}; to change that, restart it with `weavemesh stop` and `weavemesh up`"
        )


def connect(start: Start, given: Options, pid: int) -> Result:
    """Tell the running agent to connect to the given targets, and wait until it is ready."""
    deadline = start.deadline()
    progress = StartProgress(start.cli.agent(timeout_s=0))
    _await_answer(progress, deadline)
    if not given.targets:
        done: Sequence[str] = (f"the agent already runs (process {pid})",)
    elif progress.has_answered:
        done = _add_targets(start, given.targets, pid)
        progress.poll()
    else:
        raise UserError(
            f"the agent (process {pid}) is still starting, and cannot be given more hosts yet",
            remedy="run the same command again",
            exit_status=NOT_RUNNING_STATUS,
        )
    while not (progress.is_ready or progress.refusal or deadline.has_passed(progress)):
        try:
            progress.poll(wait_s=outcome.POLL_S)
        except UserError:
            # On a slow host, a starting agent can be too busy to answer.
            if not is_alive(start.cli.run_dir):
                raise
            time.sleep(outcome.POLL_S)
    if progress.refusal is not None:
        raise UserError.of(progress.refusal)
    if progress.is_ready:
        return outcome.ready(start, [*done, progress.last_step])
    render(sentences(done), as_json=start.cli.as_json)
    return outcome.not_ready(start, pid, progress.last_step, waited_s=deadline.waited_s)


def _await_answer(progress: StartProgress, deadline: StartDeadline) -> None:
    """Wait until a running agent listens on its socket, or the deadline passes. Raises UserError if the agent ends."""
    while not (progress.has_answered or deadline.has_passed(progress)):
        try:
            progress.poll()
        except AgentStarting:
            time.sleep(outcome.POLL_S)


def _add_targets(start: Start, given_targets: Sequence[str], pid: int) -> Sequence[str]:
    client = start.cli.agent()
    targets = reachable(given_targets, client)
    changed = client.ask(CONNECT, ConnectRequest(targets=targets)).sentences
    return changed or (f"the agent (process {pid}) already connects to {', '.join(targets)}",)
