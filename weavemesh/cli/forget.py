"""`weavemesh forget` tells the running agent to stop connecting to the given hosts."""

from collections.abc import Sequence

import click

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output
from weavemesh.cli.shared.target_changes import change_targets
from weavemesh.cli.shared.targets import normalized
from weavemesh.mesh.control.requests import FORGET, ForgetRequest


@click.command(cls=Command, example="forget host3", on="several")
@click.argument("targets", nargs=-1, required=True, metavar="HOST[:PORT]...", shell_complete=completion.HOSTS)
@click.pass_obj
def forget(cli: Invocation, targets: Sequence[str]) -> Output:
    """Stop connecting to the given hosts. Existing connections stay open."""

    def ask(agent: ApiClient) -> Sequence[str]:
        unwanted = normalized(targets, agent)
        changed = agent.ask(FORGET, ForgetRequest(targets=unwanted, hosts=tuple(targets)))
        return changed.sentences or [f"not connecting to {', '.join(unwanted)}"]

    return change_targets(cli, ask)
