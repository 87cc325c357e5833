"""The startup probe in the manifests of 0.4.0 and earlier."""

import click

from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Result, sentences


@click.command(cls=Command, example="kubernetes ready", has_json=False)
@click.pass_obj
def ready(cli: Invocation) -> Result:
    """Check whether this node has joined the mesh (startup probe). If not, print what the agent is waiting for."""
    readiness = cli.agent().ask(READY)
    if readiness.refusal is not None:
        raise UserError.of(readiness.refusal)
    return sentences(readiness.steps[-1:])._replace(status=0 if readiness.ready else 1)
