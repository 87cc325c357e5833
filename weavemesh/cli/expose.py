"""`weavemesh expose` gives this host an additional address in the mesh and prints it."""

import click

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    address,
)
from weavemesh.cli.shared.result import Output, Result, plain
from weavemesh.containers.pods.requests import EXPOSE, ExposeRequest


# In Weave Net, `expose -h NAME` assigns a DNS name to the address. If -h meant --help here, a script with that line
# would succeed without exposing anything.
@click.command(
    cls=Command, example="expose 10.32.0.99", on="several", context_settings={"help_option_names": ["--help"]}
)
@click.argument("address", required=False, type=address, help="which address (default: any)")
@click.pass_obj
def expose(cli: Invocation, address: str | None) -> Output:
    """Assign this host an additional mesh address and print it.

    Machines outside the mesh can then reach containers through this host, with the new address as their source. It
    persists until `weavemesh hide`.
    """

    def ask(agent: ApiClient) -> Result:
        answer = agent.ask(EXPOSE, ExposeRequest(address=address))
        return plain(answer, answer.addresses)

    return cli.ask(ask)
