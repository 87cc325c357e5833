"""`weavemesh detach` disconnects a container, a process or a network namespace from the mesh."""

import asyncio
from collections.abc import Iterable
from contextlib import ExitStack

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.cli.shared.attaching import ambiguous, container_id, docker_container, open_netns, send
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    ifname_option,
    netns_argument,
)
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.containers.cni.manual_attachment import NETWORKS, Attachment
from weavemesh.containers.pods.requests import RING_SUBJECT
from weavemesh.operations.status.requests import STATUS


@click.command(cls=Command, example="detach mycontainer")
@netns_argument
@ifname_option
@click.pass_obj
def detach(cli: Invocation, netns: str, ifname: str) -> Result:
    """Disconnect a container, a process or a network namespace from the mesh."""
    ident = _container_id(netns)
    attachments = [Attachment(network, ident, ifname) for network in NETWORKS]
    notes: tuple[str, ...] = ()
    try:
        # Send every request even if one fails. A failed DEL may still have detached the container: on a full disk, the
        # agent removes the interface but reports an error, so that a container runtime would retry.
        with ExitStack() as each:
            for attachment in attachments:
                each.callback(send, cli.run_dir, attachment.call("DEL"))
    except UserError:
        if (unstored := _unstored_release(cli.agent(), attachments)) is None:
            raise
        notes = warnings([unstored])
    return sentences([f"{netns} is detached"], notes=notes)


def _container_id(word: str) -> str:
    """Return the ID under which `attach` has connected what `word` stands for."""
    named = asyncio.run(docker_container(word, None))
    stopped = named if named and not named.state.pid else None
    try:
        with open_netns(word) as descriptor:
            running = container_id(asyncio.run(docker_container(word, descriptor)), descriptor)
    except UserError:
        # A stopped container has no network namespace, but it still holds its address.
        if stopped is None:
            raise
        return stopped.id
    if stopped:
        raise ambiguous(word, stopped)
    return running


def _unstored_release(agent: ApiClient, attachments: Iterable[Attachment]) -> Problem | None:
    """Check whether a failed detach only failed to save the released addresses to disk.

    If the container is detached and the agent reports that it cannot save the ring, return that problem. Otherwise
    return None.
    """
    try:
        report = agent.ask(STATUS)
    except UserError:
        return None
    if {pod.ident for pod in report.pods} & {attachment.ident for attachment in attachments}:
        return None
    return next((problem for problem in report.own_problems if problem.subject == RING_SUBJECT), None)
