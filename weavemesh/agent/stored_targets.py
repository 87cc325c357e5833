"""Lets commands copy changes of the targets to the options file, which the sandboxed agent cannot write."""

from collections.abc import Callable, Sequence
from pathlib import Path

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.config import emptied_file, options_file
from weavemesh.config.agent_config import parse_target
from weavemesh.config.options import Options, environment_options, variable
from weavemesh.operations.status.requests import BRIEF, STATUS, STATUS_AFTER_CHANGE


def storing(run_dir: Path, agent: ApiClient, change: Callable[[ApiClient], Sequence[str]]) -> Sequence[str]:
    """Run `change`, update the options file if it lists this agent's targets, and return the sentences to print."""
    if not options_file.variables().get(variable("targets")) or not (running := RunningAgent.find(run_dir)):
        return change(agent)
    service = Service.in_charge(run_dir, agent_pid=running.pid)
    is_used = options_file.agent() == run_dir or (service and service.reads_options_file)
    earlier, done, report = agent.ask(STATUS, BRIEF), change(agent), agent.ask(STATUS_AFTER_CHANGE, BRIEF)
    before, after = ([target.address for target in status.router.targets] for status in (earlier, report))
    try:
        if is_used and before != after:
            stored = environment_options(options_file.variables()).targets or ()
            unused = (
                text for text in stored if parse_target(text, default_port=report.agent.port) not in before + after
            )
            options_file.update(Options(targets=(*after, *unused) or None), unset=["targets"])
            emptied_file.forget(Path(report.agent.state_dir), ["targets"])
    except UserError as error:
        return [*done, f"warning: this lasts only until the agent restarts, because {error.sentence}"]
    return done
