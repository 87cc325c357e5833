"""`weavemesh rotate-key` replaces this host's WireGuard key without packet loss."""

import click

from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, sentences
from weavemesh.mesh.control.requests import ROTATE_KEY, RotateKeyRequest


@click.command(cls=Command, example="rotate-key", on="several")
@click.option("--force", is_flag=True, help="also if that cuts the tunnel to a host whose agent is stopped")
@click.pass_obj
def rotate_key(cli: Invocation, *, force: bool) -> Output:
    """Replace this host's WireGuard key without packet loss.

    To rotate the key automatically, use `weavemesh set --rotate-key-every 30d`.
    """
    return cli.ask(lambda agent: sentences(agent.ask(ROTATE_KEY, RotateKeyRequest(force=force)).sentences))
