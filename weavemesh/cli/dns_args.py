"""`weavemesh dns-args` prints the `docker run` options that let a container resolve names in the mesh."""

import click

from weavemesh.api.client import ApiClient
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result, plain
from weavemesh.containers.dns.client_options import NDOTS
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS


@click.command(cls=Command, example="dns-args", on="all")
@click.pass_obj
def dns_args(cli: Invocation) -> Output:
    """Print the DNS options that let a new container resolve names in the mesh.

    Use them as in `docker run $(weavemesh dns-args) IMAGE`. They also work with podman and nerdctl.
    """
    return cli.ask(_options)


def _options(agent: ApiClient) -> Result:
    dns = agent.ask(LOCAL_STATUS, LOCAL).dns
    if dns is None:
        return Result([], ["\n"], if_empty="this host runs no DNS server, so there are no options for containers")
    options = [f"--dns={GATEWAY_IPV4}", f"--dns-search={dns.domain}", f"--dns-option={NDOTS}"]
    return plain(options, [" ".join(options)])
