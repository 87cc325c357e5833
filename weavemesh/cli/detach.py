"""Disconnect a container, a process or a network namespace from the mesh."""

import asyncio
from contextlib import ExitStack

import click

from weavemesh.cli.shared.attaching import container_id, docker_container, opened, send
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    ifname_option,
    netns_argument,
)
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cni.manual_attachment import NETWORKS, Attachment


@click.command(cls=Command, example="detach mycontainer")
@netns_argument
@ifname_option
@click.pass_obj
def detach(cli: Invocation, netns: str, ifname: str) -> Result:
    """Disconnect a container, a process or a network namespace from the mesh."""
    container = asyncio.run(docker_container(netns, None))
    if container and container.netns is None:  # a stopped container keeps its address
        ident = container.id
    else:
        with opened(netns) as descriptor:
            ident = container_id(asyncio.run(docker_container(netns, descriptor)), descriptor)
    # On a full disk, each request removes its interface and then fails.
    with ExitStack() as each:
        for network in NETWORKS:
            each.callback(send, cli.run_dir, Attachment(network, ident, ifname).call("DEL"))
    return sentences([f"{netns} is detached"])
