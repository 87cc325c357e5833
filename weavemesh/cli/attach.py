"""`weavemesh attach` connects a container, a process or a network namespace to the mesh."""

import asyncio
import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import click

from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import other_engines, parameters
from weavemesh.cli.shared.attaching import container_id, docker_container, open_netns, send
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    address,
    ifname_option,
    netns_argument,
)
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Result, plain
from weavemesh.containers.cni.manual_attachment import NETWORK, NETWORK_WITH_DEFAULT_ROUTE, Attachment
from weavemesh.mesh.directory.model import usable_labels
from weavemesh.mesh.directory.names import is_dns_name
from weavemesh.policy.model import Pods
from weavemesh.policy.requests import POLICIES


def _container_name(text: str) -> str:
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,252}", text):
        raise click.BadParameter("write a name of letters, digits, '_', '.' and '-'")
    return text


def _accept_gap(cli: Invocation, gap: str, *, has_labels: bool) -> None:
    """Note that a container may have unknown labels. Raises UserError if none were given, and a policy needs them."""
    for policy in () if has_labels else cli.agent().ask(POLICIES):
        if policy.selects != str(Pods()):
            raise UserError(
                f"{gap}, so the policy {policy.name} might not protect it",
                remedy=f"give its labels with --label KEY=VALUE; that policy selects {policy.selects}",
            )
    print_note(f"{gap}, so pass with --label all labels that policies should see")


@click.command(cls=Command, example="attach mycontainer")
@netns_argument
@click.option("--address", type=address, metavar="ADDRESS", help="which address (default: any)")
@click.option("--default-route", is_flag=True, help="use this interface for all traffic, not only for the mesh")
@click.option(
    "--name", type=_container_name, metavar="NAME", help="its name in the mesh (default: that of the container)"
)
@click.option(
    "--label", "labels", multiple=True, type=parameters.label, metavar="KEY=VALUE", help="a label; can be repeated"
)
@ifname_option
@click.pass_obj
def attach(
    cli: Invocation,
    *,
    netns: str,
    address: str | None,
    default_route: bool,
    name: str | None,
    labels: Sequence[str],
    ifname: str,
) -> Result:
    """Connect a container, process or network namespace to the mesh, and print its addresses.

    A container of Docker, Podman or nerdctl keeps its labels. Docker containers are reattached automatically when they
    restart, and keep their address until they are removed or detached.
    """
    if name and not is_dns_name(name.lower()):
        print_note("DNS cannot find this name: each part between its dots needs 1 to 63 characters")
    network = NETWORK_WITH_DEFAULT_ROUTE if default_route else NETWORK
    with open_netns(netns) as descriptor:
        container = asyncio.run(docker_container(netns, descriptor))
        attachment = Attachment(network, container_id(container, descriptor), ifname)
        display_name = name or (container.name if container else netns)
        path = f"/proc/{os.getpid()}/fd/{descriptor}"
        on_gap = partial(_accept_gap, cli, has_labels=bool(labels))
        found = container.labels if container else other_engines.labels_of(netns, descriptor, on_gap=on_gap)
        all_labels = usable_labels(found) | dict(label.split("=", 1) for label in labels)
        call = attachment.call("ADD", netns=path, label=display_name, labels=all_labels, address=address)
        # An older agent silently ignores CNI arguments that it does not know, so the user should be warned about a
        # version mismatch. CNI responses carry no agent version, so make an API request to trigger that warning.
        with suppress(UserError):
            cli.agent(timeout_s=0).ask(READY)
        answer = send(cli.run_dir, call, descriptor)
    addresses = [entry["address"].partition("/")[0] for entry in json.loads(answer.stdout)["ips"]]
    return plain({"addresses": addresses}, addresses)
