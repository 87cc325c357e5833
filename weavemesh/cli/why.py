"""Explain the path between two peers or pods, and whether network policies allow a connection.

Group: diagnosis
"""

import argparse
import os
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from weavemesh.api.client import ApiClient
from weavemesh.base.own_pod import is_in_pod
from weavemesh.cli.shared.command import Command, port
from weavemesh.cli.shared.output import agent_of, print_json, print_sentences
from weavemesh.multicast import text as multicast
from weavemesh.status.why import explain

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts


def declare(command: Command) -> None:
    command.runs(run, example="weavemesh why shop/web shop/db tcp/5432")
    command.add_argument("source", metavar="A", help="name or address of a peer, pod or container")
    command.add_argument(
        "destination",
        nargs="?",
        metavar="B",
        help="the other end of the path, a domain, a multicast group, or on Kubernetes a Service or node "
        "(default: this host)",
    )
    command.add_argument(
        "port",
        nargs="?",
        type=port,
        metavar="PROTOCOL/PORT",
        help="also say which network policies allow or deny connections from A to this port of B",
    )
    command.reaches("all", _on_hosts)
    command.add_json()


def run(arguments: argparse.Namespace, *, other: ApiClient | None = None) -> int:
    question = (agent_of(arguments), arguments.source, arguments.destination, arguments.port)
    if group := multicast.asked_group(arguments.source, arguments.destination):
        sentences = multicast.explain(question[0], arguments.source, group, arguments.port)
    elif arguments.destination and "KUBERNETES_SERVICE_HOST" in os.environ and is_in_pod():
        from weavemesh.kube.why import explain_on_node

        sentences = explain_on_node(*question)
    else:
        sentences = explain(*question, other=other)
    return _print(sentences, arguments)


def _print(sentences: list[str], arguments: argparse.Namespace) -> int:
    print_json(sentences) if arguments.json else print_sentences(sentences, as_json=False)
    return 0


def _on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    """The host of A explains. That of B adds what its policies say."""
    from weavemesh.cli.shared.on_hosts import on_each

    if arguments.destination is None:
        return on_each(arguments, hosts)  # the path from A to each of them
    host = hosts.running(arguments.source)
    if hosts.are_nodes:
        return on_each(arguments, hosts.only(host), run=_in_pod)
    other = hosts.running(arguments.destination).agent if arguments.port else None
    return on_each(arguments, hosts.only(host), run=partial(run, other=other))


def _in_pod(arguments: argparse.Namespace) -> int:
    """B can be a Service. The agent's pod may read those, and the user perhaps not."""
    from weavemesh.cli.shared.on_hosts import output_there

    output, _ = output_there(arguments.host, [arguments.typed[0], "--json", *arguments.typed[1:]])
    return _print(msgspec.json.decode(output, type=list[str]), arguments)
