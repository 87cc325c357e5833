"""Disconnect a container, a process or a network namespace from the mesh.

Group: containers
"""

import argparse
import asyncio
from contextlib import ExitStack

from weavemesh.cli.shared.attaching import container_id, docker_container, opened, send
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import print_sentences
from weavemesh.cni.manual_attachment import NETWORKS, Attachment


def declare(command: Command) -> None:
    command.runs(run, example="weavemesh detach mycontainer")
    command.add_argument(
        "netns", metavar="NETNS|PID|CONTAINER", help="a path, a name of `ip netns`, a process id or a container"
    )
    command.add_argument(
        "--ifname", default="mesh0", metavar="NAME", help="name of the interface in the container (default: mesh0)"
    )
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Remove the interface. It is no error if there is none."""
    container = asyncio.run(docker_container(arguments.netns, None))
    if container and container.netns is None:  # a stopped container keeps its address
        ident = container.id
    else:
        with opened(arguments.netns) as netns:
            ident = container_id(asyncio.run(docker_container(arguments.netns, netns)), netns)
    # On a full disk, each request removes its interface and then fails.
    with ExitStack() as each:
        for network in NETWORKS:
            each.callback(send, arguments, Attachment(network, ident, arguments.ifname).call("DEL"))
    print_sentences([f"{arguments.netns} is detached"], as_json=arguments.json)
    return 0
