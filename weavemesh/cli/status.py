"""Show the state of this host and of the mesh, and all problems.

Group: diagnosis
"""

import argparse
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.table import table
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of, print_json
from weavemesh.status import text
from weavemesh.status.report import StatusReport
from weavemesh.status.requests import ALL_FIELDS
from weavemesh.status.settled_status import settled_status

if TYPE_CHECKING:
    from weavemesh.remote.hosts import AskedHost, Hosts


def declare(command: Command) -> None:
    command.runs(run, example="weavemesh status peers", more="The exit status is 0 only if all is well.")
    command.add_argument(
        "part",
        nargs="?",
        choices=("peers", "connections", "targets", "ipam", "pods", "multicast"),
        help="show only this part, in full",
    )
    command.reaches("all", _on_hosts)
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Print the status. The exit status is 0 only if all is well, whichever part is shown."""
    client = agent_of(arguments)
    report = settled_status(client, brief=arguments.part in (None, "targets", "pods", "multicast"))
    if arguments.json and arguments.part is None:
        fields = client.ask(ALL_FIELDS)
        print_json(fields)
        return 0 if fields["ok"] else 1
    if arguments.part == "multicast":
        _print_groups(client, as_json=arguments.json)
    elif arguments.json:
        print_json(_values(report, arguments.part))
    else:
        sys.stdout.write(_text(report, arguments.part))
    return 0 if report.ok else 1


def _on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    """Several hosts get a row each."""
    from weavemesh.cli.shared import on_hosts
    from weavemesh.remote.codes import NO_ACCESS
    from weavemesh.remote.hosts import AT_ONCE_MAX, GATHER_S
    from weavemesh.status.mesh_text import HostRow, MeshStatus

    if arguments.json or arguments.part or hosts.is_one:
        return on_hosts.on_each(arguments, hosts)
    mesh, statuses = MeshStatus(len(hosts), name_columns=hosts.name_columns), []

    def ask(host: "AskedHost", tell: Callable[[HostRow], None]) -> None:
        tell(HostRow.of(settled_status(host.agent, brief=True)))

    def failed(host: "AskedHost", error: UserError) -> HostRow:
        return HostRow.without_answer(error, peer=host.peer, has_access=error.problem.code != NO_ACCESS.name)

    for gathered in hosts.news(ask, at_once=AT_ONCE_MAX, gather_s=GATHER_S):
        rows = [(host.name, failed(host, row) if isinstance(row, UserError) else row) for host, row in gathered]
        print(mesh.add(rows), end="", flush=True)
        statuses += [row.exit_status for _, row in rows]
    print(mesh.end(), end="")
    return on_hosts.exit_status(statuses)


def _print_groups(client: ApiClient, *, as_json: bool) -> None:
    from weavemesh.multicast import requests  # not at the top: the other parts do not need it
    from weavemesh.multicast import text as multicast

    answer = client.ask(requests.GROUPS)
    if as_json:
        print_json(answer)
        return
    rows = list(multicast.rows(answer))
    groups = table(multicast.COLUMNS, rows) if rows else "no pod or container has joined a multicast group\n"
    sys.stdout.write(groups + multicast.dropped(answer) + text.problem_lines(answer.problems))


def _values(report: StatusReport, part: str) -> object:
    match part:
        case "peers":
            return report.peers
        case "connections":
            return report.router.connections
        case "targets":
            return report.router.targets
        case "ipam":
            return report.ipam
        case _:
            return report.pods


def _text(report: StatusReport, part: str | None) -> str:
    match part:
        case "peers":
            return text.peers(report)
        case "connections":
            return text.connections(report)
        case "targets":
            return text.targets(report)
        case "ipam":
            return text.ipam(report)
        case "pods":
            return text.pods(report)
        case _:
            return text.overview(report)
