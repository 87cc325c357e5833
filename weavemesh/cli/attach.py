"""Connect a container, a process or a network namespace to the mesh.

Group: containers
"""

import argparse
import asyncio
import json
import os
import re
from contextlib import suppress

from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.attaching import container_id, docker_container, opened, send
from weavemesh.cli.shared.command import Command, address
from weavemesh.cli.shared.output import agent_of, print_json, print_note
from weavemesh.cni.manual_attachment import NETWORK, NETWORK_WITH_DEFAULT_ROUTE, Attachment
from weavemesh.directory.model import usable_labels
from weavemesh.directory.names import is_dns_name


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh attach mycontainer",
        more="Use this if no container runtime does it. Docker containers are attached again when they restart. They "
        "keep their address until they are removed or detached.",
    )
    command.add_argument("--address", type=address, metavar="ADDRESS", help="which address (default: any)")
    command.add_argument(
        "--default-route", action="store_true", help="use this interface for all traffic, not only for the mesh"
    )
    command.add_argument(
        "--name", type=_container_name, metavar="NAME", help="its name in the mesh (default: that of the container)"
    )
    command.add_argument(
        "--label", action="append", default=[], type=_label, metavar="KEY=VALUE", help="a label; can be repeated"
    )
    command.add_argument(
        "netns", metavar="NETNS|PID|CONTAINER", help="a path, a name of `ip netns`, a process id or a container"
    )
    command.add_argument(
        "--ifname", default="mesh0", metavar="NAME", help="name of the interface in the container (default: mesh0)"
    )
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Create an interface to the mesh in a network namespace, and print its addresses."""
    if arguments.name and not is_dns_name(arguments.name.lower()):
        print_note("DNS cannot find this name: each part between its dots needs 1 to 63 characters")
    network = NETWORK_WITH_DEFAULT_ROUTE if arguments.default_route else NETWORK
    with opened(arguments.netns) as netns:
        container = asyncio.run(docker_container(arguments.netns, netns))
        attachment = Attachment(network, container_id(container, netns), arguments.ifname)
        label = arguments.name or (container.name if container else arguments.netns)
        path = f"/proc/{os.getpid()}/fd/{netns}"
        labels = usable_labels(container.config.labels or {}) if container else {}
        labels |= dict(arguments.label)
        call = attachment.call("ADD", netns=path, label=label, labels=labels, address=arguments.address)
        with suppress(UserError):  # only the API tells of an older agent, which would ignore what it does not know
            agent_of(arguments, timeout_s=0).ask(READY)
        answer = send(arguments, call, netns)
    result = json.loads(answer.stdout)
    addresses = [entry["address"].partition("/")[0] for entry in result["ips"]]
    print_json({"addresses": addresses}) if arguments.json else print("\n".join(addresses))
    return 0


def _container_name(text: str) -> str:
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,252}", text):
        raise argparse.ArgumentTypeError("write a name of letters, digits, '_', '.' and '-'")
    return text


def _label(text: str) -> tuple[str, str]:
    key, separator, value = text.partition("=")
    if not key or not separator:
        raise argparse.ArgumentTypeError("write a label like app=web")
    return key, value
