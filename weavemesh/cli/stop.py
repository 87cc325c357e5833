"""`weavemesh stop` stops the agent, while tunnels and pods keep working."""

from contextlib import suppress
from pathlib import Path

import click

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import is_in_pod
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.planning import next_start_warnings
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.config import stored
from weavemesh.config.agent_config import EPHEMERAL_LEASE
from weavemesh.config.last_start import last_options
from weavemesh.config.proxy import REJECTION_FILE


@click.command(cls=Command, example="stop && weavemesh up")
@click.pass_obj
def stop(cli: Invocation) -> Result:
    """Stop the agent. Tunnels and containers keep working.

    Only tunnels over TCP, and relaying between IPv4 and IPv6, pause.
    """
    notes, agent = [], RunningAgent.find(cli.run_dir)
    # Damaged state must not prevent the stop.
    with suppress(UserError, OSError):
        if agent and not is_in_pod():
            service = Service.in_charge(cli.run_dir, agent_pid=agent.pid)
            state_dir = (service and service.folder("state")) or cli.state_dir()
            notes = next_start_warnings(service, state_dir=state_dir, run_dir=cli.run_dir)
            if service is None:
                notes += stored.unstored_notes(state_dir)
            notes += lease_warnings(state_dir)
    return sentences(stop_agent(cli.run_dir), notes=notes)


def lease_warnings(state_dir: Path) -> list[str]:
    """Return a warning if this host is ephemeral, because only a running agent renews its lease."""
    options = last_options(state_dir)
    warning = (
        f"warning: this host is ephemeral, and only its agent renews its lease of {options.lease or EPHEMERAL_LEASE}; "
        "if that runs out, its containers can be cut off and lose their addresses"
    )
    return [warning] if options.ephemeral else []


def stop_agent(run: Path) -> list[str]:
    """Stop the agent and its systemd service, if any, and return status messages. Succeeds if no agent is running."""
    agent = RunningAgent.find(run)
    service = Service.in_charge(run, agent_pid=agent.pid if agent else None)
    if service is not None:
        service.stop()
    done = [agent.end() if agent else "no agent was running"]
    if service is not None:
        done.append(service.stopped_sentence)
    # The operator may have unlocked the account, so the next start tries a rejected proxy password again.
    with suppress(OSError):
        (run / REJECTION_FILE).unlink()
    return done
