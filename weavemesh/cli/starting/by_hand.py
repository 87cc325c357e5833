"""Starts an agent that no service runs, in this process or in the background.

For the background, the command spawns itself with `--foreground`, and waits until that process is ready.
"""

import os

from weavemesh.agent import boot
from weavemesh.agent.background import NotYet, StartingAgent, agent_command, agent_environment
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.cli.shared.agent_log import print_to_log
from weavemesh.cli.shared.command import importing
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Result
from weavemesh.cli.starting import outcome
from weavemesh.cli.starting.start import Start
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.options import Options


def run_in_foreground(start: Start, given: Options) -> None:
    run_agent_here(start.prepare(start.plan(start.stored(), None, given=given)))


def run_agent_here(config: AgentConfig) -> None:
    # Only the process that runs the agent pays for importing it.
    with importing():
        from weavemesh.agent import foreground  # noqa: PLC0415
        from weavemesh.agent.agent import run_agent  # noqa: PLC0415

    # Leave the working directory, so that the agent does not keep its file system from being unmounted.
    os.chdir("/")
    foreground.run_in_foreground(config, config.options, run_agent, environment=os.environ, say=print_to_log)


def start_in_background(start: Start, given: Options) -> Result:
    config = start.prepare(start.plan(start.stored(), None, given=given))
    folders = ["--run-dir", str(config.run_dir)]
    if not config.is_state_dir_kept:
        folders += ["--state-dir", str(config.state_dir)]
    resume = ["--no-resume"] if start.no_resume else []
    starting = StartingAgent.start(
        agent_command([*folders, *resume, *given.arguments()]),
        run_dir=config.run_dir,
        environment=agent_environment(os.environ),
    )
    deadline = start.deadline()
    try:
        state = starting.wait(deadline, on_progress=outcome.progress())
    except KeyboardInterrupt:
        starting.give_up()
        print_note(outcome.INTERRUPTED)
        raise
    starting.leave()
    if isinstance(state, Problem):
        raise UserError.of(state)
    if isinstance(state, NotYet):
        result = outcome.not_ready(start, starting.pid, state.sentence, waited_s=deadline.waited_s)
    else:
        result = outcome.ready(start, [state.sentence])
    return result._replace(hints=[_boot_hint(config)])


def _boot_hint(config: AgentConfig) -> str:
    """Say how to start at boot. It advises --enable only where that would be accepted."""
    try:
        boot.check(config)
    except UserError:
        return "the mesh will not start after a reboot, unless a service runs `weavemesh up --foreground`"
    return outcome.NOT_AT_BOOT
