"""`weavemesh connect` tells the running agent to connect to more hosts."""

from collections.abc import Sequence

import click

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output
from weavemesh.cli.shared.target_changes import change_targets
from weavemesh.cli.shared.targets import reachable
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest


@click.command(cls=Command, example="connect host3 host4:7000", on="several")
@click.argument("targets", nargs=-1, required=True, metavar="HOST[:PORT]...", shell_complete=completion.HOSTS)
@click.option("--replace", is_flag=True, help="forget all hosts that were given before")
@click.pass_obj
def connect(cli: Invocation, *, targets: Sequence[str], replace: bool) -> Output:
    """Connect the running agent to more hosts."""

    def ask(agent: ApiClient) -> Sequence[str]:
        wanted = reachable(targets, agent)
        changed = agent.ask(CONNECT, ConnectRequest(targets=wanted, replace=replace))
        return changed.sentences or [f"already connecting to {', '.join(wanted)}"]

    return change_targets(cli, ask)
