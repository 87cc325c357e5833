"""`weavemesh stop` stops the agent, while tunnels and pods keep working."""

from contextlib import suppress
from pathlib import Path

import click

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.config.proxy import REJECTION_FILE


@click.command(cls=Command, example="stop && weavemesh up")
@click.pass_obj
def stop(cli: Invocation) -> Result:
    """Stop the agent. Tunnels and pods keep working.

    Only the paths that the agent carries itself pause: tunnels over TCP, and what it relays between IPv4 and IPv6.
    """
    return sentences(stop_agent(cli.run_dir))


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
