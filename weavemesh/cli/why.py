"""`weavemesh why` explains the path between two hosts or pods, and whether network policies allow a connection."""

import os
import re
from collections.abc import Sequence
from functools import partial
from typing import Final

import click
import msgspec

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import is_in_pod
from weavemesh.base.terminal import paragraphs
from weavemesh.cli.shared import completion, parameters
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import Port
from weavemesh.cli.shared.remote_program import command_words, output_of
from weavemesh.cli.shared.result import HostResults, Output, Result
from weavemesh.containers.multicast import text as multicast
from weavemesh.operations.remote.hosts import TargetHost
from weavemesh.operations.status.why import explain

_WITH_PORT: Final = re.compile(r"(?:((?:host:)?[^:]+)|\[(.+)\]):([0-9]+)")
"""Matches `office:22` and `[fd00::1]:22`."""


@click.command(cls=Command, example="why shop/web shop/db tcp/5432", on="all")
@click.argument(
    "source", metavar="A", help="name or address of a host, pod or container", shell_complete=completion.ALL_NAMES
)
@click.argument(
    "destination",
    required=False,
    metavar="[B]",
    help="the other end of the path, a domain, a multicast group, or on Kubernetes a Service or node "
    "(default: this host)",
    shell_complete=completion.ALL_NAMES,
)
@click.argument(
    "port",
    required=False,
    type=parameters.port,
    metavar="[PROTOCOL/PORT]",
    help="also say which network policies allow or deny connections from A to this port of B; "
    "B:22 is short for B tcp/22",
)
@click.pass_obj
def why(cli: Invocation, source: str, destination: str | None, port: Port | None) -> Output:
    """Explain the path between two hosts or pods, and whether network policies allow a connection."""
    if port is None and (both := _WITH_PORT.fullmatch(destination or "")):
        destination, port = both[1] or both[2], parameters.port(both[3])
    source, destination = _plain(source), destination and _plain(destination)

    def agent_of(name: str) -> ApiClient | None:
        return cli.hosts.running(name).agent if cli.hosts is not None and len(cli.hosts) > 1 else None

    def ask(agent: ApiClient, other: ApiClient | None = None) -> Result:
        if group := multicast.asked_group(source, destination):
            return _result(multicast.explain(agent, source, group, port))
        if "KUBERNETES_SERVICE_HOST" in os.environ and is_in_pod():
            # Import this lazily, because the kubectl plugin does not ship the module.
            from weavemesh.kube.why import explain_on_node  # noqa: PLC0415

            return _result(explain_on_node(agent, source, destination, port))
        return _result(explain(agent, source, destination, port, other=other, agent_of=agent_of))

    if cli.hosts is None or destination is None:
        return cli.ask(ask)
    # Run the diagnosis on the host where the source runs. The destination's host is asked only about its policies,
    # firewalls and devices.
    of_source = cli.hosts.only(cli.hosts.running(source))
    if cli.hosts.are_nodes:
        return HostResults(of_source, partial(_in_pod, words=command_words(with_json=True)))
    other = cli.hosts.running(destination).agent
    return HostResults(of_source, lambda host: ask(host.agent, other))


def _plain(end: str) -> str:
    """Accept a host as policies and `apply` spell it."""
    if end == "host:*":
        raise UserError("host:* is not one host", remedy="name one, such as host:office", exit_status=2)
    return end.removeprefix("host:") or end


def _in_pod(host: TargetHost, *, words: Sequence[str]) -> Result:
    """Run `why` in the agent's pod, which can look up a destination Service even if the user may not read Services."""
    output, *_ = output_of(host, words)
    return _result(msgspec.json.decode(output, type=list[str]))


def _result(lines: list[str]) -> Result:
    return Result(lines, [paragraphs(lines)])
