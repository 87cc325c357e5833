"""`weavemesh status` shows the state of this host and of the mesh, and all problems."""

from collections.abc import Callable, Mapping
from typing import Final

import click
from msgspec.structs import replace

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.problem import by_severity
from weavemesh.base.table import Table
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.places import places_status
from weavemesh.cli.shared.render import answers_of, exit_status, render
from weavemesh.cli.shared.result import Output, Result
from weavemesh.containers.multicast import requests as multicast_requests
from weavemesh.containers.multicast import text as multicast_text
from weavemesh.operations.remote.codes import NO_ACCESS
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.status import text
from weavemesh.operations.status.by_place import MeshPlaces
from weavemesh.operations.status.mesh_text import HostRow, mesh_status
from weavemesh.operations.status.peer_view import peer_view
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.settled_status import settled_fields, settled_status, status_with_places

_PARTS: Final[Mapping[str, Callable[[StatusReport], Result]]] = {
    "peers": lambda report: Result(report.peers, text.peers(report)),
    "connections": lambda report: Result(report.router.connections, text.connections(report)),
    "targets": lambda report: Result(report.router.targets, text.targets(report)),
    "ipam": lambda report: Result(report.ipam, text.ipam(report)),
    "pods": lambda report: Result(report.pods, text.pods(report)),
}


@click.command(cls=Command, example="status peers", on="all")
@click.argument(
    "part",
    required=False,
    type=click.Choice([*_PARTS, "places", "multicast"]),
    metavar="[PART]",
    help=f"show only this part, in full: {', '.join(_PARTS)}, places or multicast",
)
@click.option("--details", is_flag=True, help="show the services of this host instead of the list of hosts")
@click.pass_obj
def status(cli: Invocation, part: str | None, *, details: bool) -> Output:
    """Show the status of this host and the mesh, including any problems.

    `places` sums up the tunnels and the traffic between each pair of zones or sites. Any problem makes the exit
    status 1, whichever part is shown.
    """

    def ask(agent: ApiClient) -> Result:
        if part is None and cli.as_json:
            fields = settled_fields(agent)
            return Result(fields, status=0 if fields["ok"] else 1)
        is_brief = part in (None, "targets", "pods", "multicast")
        report = settled_status(agent, brief=is_brief) if part or details else status_with_places(agent)
        if part is None:
            result = Result(text=[text.overview(report) if details else peer_view(report)])
        else:
            result = _multicast_groups(agent) if part == "multicast" else _PARTS[part](report)
        return result._replace(status=0 if report.ok else 1)

    if part == "places":
        return places_status(cli)
    if cli.hosts is not None and not (cli.hosts.is_one or cli.as_json or part or details):
        return _row_for_each(cli.hosts, program=cli.program.name)
    return cli.ask(ask)


def _row_for_each(hosts: Hosts, *, program: str) -> Result:
    not_yet = UserError("no answer has come yet", remedy="wait longer")
    rows = {host: HostRow.without_answer(not_yet, peer=host.peer, has_access=False) for host in hosts}
    places = MeshPlaces()

    def ask(host: TargetHost) -> HostRow:
        report = status_with_places(host.agent)
        places.add(report)
        return HostRow.of(report)

    def result() -> Result:
        named = [(host.name, row) for host, row in rows.items()]
        text = mesh_status(named, program=program, are_nodes=hosts.are_nodes, places=places)
        return Result(text=[text], status=exit_status([row.exit_status for row in rows.values()]))

    try:
        for host, row in answers_of(hosts, ask):
            if isinstance(row, UserError):
                row = HostRow.without_answer(row, peer=host.peer, has_access=row.problem.code != NO_ACCESS.name)
            rows[host] = row
    except KeyboardInterrupt:
        render(result(), as_json=False)
        raise
    return result()


def _multicast_groups(agent: ApiClient) -> Result:
    answer = agent.ask(multicast_requests.GROUPS)
    answer = replace(answer, problems=by_severity(answer.problems))
    table = Table(multicast_text.COLUMNS, list(multicast_text.rows(answer)))
    empty_note = "" if table.rows else "no pod or container has joined a multicast group\n"
    return Result(answer, [table, empty_note, multicast_text.dropped(answer), text.problem_lines(answer.problems)])
