"""Asks one host or many for their tunnels, and joins the responses into the one table of `weavemesh status places`."""

from collections.abc import Mapping

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import answers_of, exit_status, render
from weavemesh.cli.shared.result import Result
from weavemesh.operations.status.by_place import MeshPlaces
from weavemesh.operations.status.mesh_text import abridged_names
from weavemesh.operations.status.place_pairs import (
    ROWS_MAX,
    PlacesStatus,
    TunnelEnd,
    pairs_table,
    place_pairs,
    tunnel_ends,
)
from weavemesh.operations.status.settled_status import status_with_places

_NOTE_LINES = 5
"""Lines of the screen that are left for the notes, if there are any."""


def places_status(cli: Invocation) -> Result:
    """Return the result of `status places`. After Ctrl-C, print what has arrived."""
    places, hosts = MeshPlaces(), cli.hosts
    answers: dict[str, Mapping[str, TunnelEnd]] = {}
    statuses: set[int] = set()
    not_yet = UserError("no answer has come yet", remedy="wait longer")
    errors = dict.fromkeys(hosts or (), not_yet)

    def ask(agent: ApiClient) -> None:
        report = status_with_places(agent)
        places.add(report)
        statuses.add(int(not report.ok))
        answers[report.agent.name] = tunnel_ends(report)

    def result() -> Result:
        is_all = hosts is not None and hosts.is_all
        pairs = place_pairs(places.by_peer.copy(), answers.copy(), is_all=is_all)
        unanswered = dict(sorted(((host.name, error.problem) for host, error in errors.items()), key=lambda it: it[0]))
        notes = []
        if unanswered:
            name, problem = next(iter(unanswered.items()))
            notes.append(printable(f"no answer from {abridged_names(list(unanswered))}; {name}: {problem}"))
        if 1 in statuses:
            notes.append(f"there are problems, which `{_status_command(cli)}` explains")
        if not is_all and answers and len(places.by_peer) > len(answers) + 1:
            notes.append("tunnels between other hosts are left out; `--on all` adds them")
        return Result(
            PlacesStatus(hosts=dict(sorted(places.sizes().items())), pairs=pairs, unanswered=unanswered),
            [pairs_table(pairs, rows_max=ROWS_MAX - _NOTE_LINES * bool(notes))],
            exit_status([*statuses, *(error.exit_status for error in errors.values())]),
            notes=notes,
            if_empty="there are no tunnels, because the mesh has only one host" if answers else "",
        )

    if hosts is None:
        ask(cli.agent())
        return result()
    try:
        for host, error in answers_of(hosts, lambda host: ask(host.agent)):
            if error is None:
                del errors[host]
            else:
                errors[host] = error
    except KeyboardInterrupt:
        render(result(), as_json=cli.as_json)
        raise
    return result()


def _status_command(cli: Invocation) -> str:
    return f"{cli.program.name} status" + (f" --on {','.join(cli.on)}" if cli.on else "")
