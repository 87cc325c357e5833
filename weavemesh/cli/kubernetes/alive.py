"""The liveness probe in the manifests of 0.4.0 and earlier."""

import click

from weavemesh.api.requests import READY
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation


@click.command(cls=Command, example="kubernetes alive", has_json=False)
@click.pass_obj
def alive(cli: Invocation) -> None:
    """Check whether the agent on this node responds (liveness probe)."""
    cli.agent().ask(READY)
