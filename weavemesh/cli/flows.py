"""`weavemesh flows` lists the connections of local pods and containers, including those that policies deny."""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final, NamedTuple

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port, size
from weavemesh.base.table import Cell, Column, Cut, Drop, Table
from weavemesh.base.terminal import Style, Styled, is_narrow
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.find_pod import pod_of_this_host
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.polling import endpoint, updates
from weavemesh.cli.shared.result import Output, Result
from weavemesh.containers.dns.requests import REPLICAS, ReplicasQuery
from weavemesh.mesh.directory.names import in_cluster
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.flows.requests import FLOW_UPDATES, FLOWS, Flow, Verdict
from weavemesh.operations.flows.selection import Called, Selection, is_unanswered
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS

COLUMNS: Final = (
    Column("TIME", Drop(5), expected=8),
    Column("STATE", Drop(6), expected=10),
    Column("SOURCE", Cut(8, to=16, tail=5), expected=30),
    Column("DESTINATION", Cut(8, to=16, tail=5), expected=30),
    Column("PORT", expected=8),
    Column("PACKETS", Drop(2), right=True),
    Column("BYTES", Drop(4), right=True, expected=8),
    Column("VERDICT", Cut(1, to=36), Cut(7, to=24), Cut(9), is_prose=True, expected=24),
)
"""Table columns, in the order of the cells that `row` returns."""
_STYLES: Final[Mapping[Verdict, Style]] = {"allowed": "good", "denied": "bad", "would be denied": "warning"}
_BOTH_ENDS: Final = (
    "each host reports its own verdict: what the server's host denies is allowed, but unanswered, on the client's "
    "host; `{why} CLIENT SERVER PORT` asks both"
)
MISSED_INTERVAL_S: Final = 1.0
"""Minimum interval between warnings that `flows --follow` has missed events because the agent could not keep up."""
NAMES_INTERVAL_S: Final = 2.0
"""Minimum interval at which `flows --follow` resolves the arguments of --pod and --to to addresses again."""

_Addresses = Mapping[str, Mapping[str, str | None]]
"""Maps each argument of --pod and --to to the addresses that it resolves to. The inner mapping gives the name of the
pod at each address, or None if the address is not a pod's.
"""


class _Filter(NamedTuple):
    pod: str | None
    to: str | None
    dropped: bool


@click.command(cls=Command, example="flows --follow --pod shop/web", on="all")
@click.option("--follow", is_flag=True, help="print what happens from now on, until interrupted")
@click.option(
    "--pod", metavar="POD", help="only from or to this pod, container or address", shell_complete=completion.PODS
)
@click.option(
    "--to",
    metavar="SERVER",
    help="only to this pod, container, host, domain or address",
    shell_complete=completion.ALL_NAMES,
)
@click.option("--dropped", "--denied", is_flag=True, help="only what is denied or not answered")
@click.pass_obj
def flows(cli: Invocation, *, follow: bool, pod: str | None, to: str | None, dropped: bool) -> Output:
    """List the connections of this host's pods and containers, including those denied by network policies.

    The list has the connections that the kernel tracks, and recently denied ones. --follow prints each when it starts
    and when the kernel forgets it: for TCP, two minutes after it closes.

    A connection that another host denies is unanswered here. Outside servers have the DNS name that the client looked
    up. If a policy protects this host, the mesh's connections to the host itself are listed too.
    """
    wanted = _Filter(pod, to, dropped)
    return cli.follow(partial(_events, cli, wanted)) if follow else cli.ask(partial(_current, cli, wanted))


def _current(cli: Invocation, wanted: _Filter, agent: ApiClient) -> Result:
    addresses = _addresses(agent, wanted)
    selection = _selection(wanted, addresses)
    answer = agent.ask(FLOWS, selection.query())
    # While 0.7.0 is adjacent, the command filters the response again, because that agent ignores the query.
    shown = list(filter(selection.has, answer.flows))
    missed = (
        [f"{answer.missed} more are left out, of the clients with the most; narrow the list with --pod or --to"]
        if answer.missed
        else []
    )
    hints = [] if shown else _name_hints(cli, agent, wanted, addresses, command=("flows",))
    lost = next((flow for flow in shown if is_unanswered(flow) and not flow.protocol.isdigit()), None)
    if lost is not None and not (cli.as_json or cli.has_many_hosts):
        question = f"{lost.source} {lost.destination} {protocol_and_port(lost.protocol, lost.port)}"
        hints.append(f"for unanswered connections, ask why, for example `{cli.program.name} why {question}`")
    empty_note = f"{'these hosts have' if cli.has_many_hosts else 'this host has'} no such connections"
    return _result(cli, shown, notes=[*answer.notes, *missed], hints=hints)._replace(if_empty=empty_note)


def _events(cli: Invocation, wanted: _Filter, agent: ApiClient) -> Iterator[Result]:
    printed_notes: set[str] = set()
    missed, next_line_at, next_names_at = 0, 0.0, 0.0
    addresses: _Addresses = {}
    for number, answer in enumerate(updates(agent, FLOW_UPDATES)):
        if number == 0 or (answer.flows and time.monotonic() >= next_names_at):
            addresses = _addresses(agent, wanted)
            next_names_at = time.monotonic() + NAMES_INTERVAL_S if number else 0.0
        notes = [note for note in answer.notes if note not in printed_notes]
        printed_notes.update(notes)
        missed += answer.missed
        if missed and time.monotonic() >= next_line_at:
            notes.append(f"{missed} events are missing here: there are more than the agent reads")
            missed, next_line_at = 0, time.monotonic() + MISSED_INTERVAL_S
        shown = list(filter(_selection(wanted, addresses).has, answer.flows))
        hints = [] if number else _name_hints(cli, agent, wanted, addresses, command=("flows", "--follow"))
        yield _result(cli, shown, notes=notes, hints=hints)


def _result(cli: Invocation, shown: list[Flow], *, notes: Sequence[str], hints: Sequence[str]) -> Result:
    if cli.as_json:
        return Result(shown, notes=notes, hints=hints)
    if cli.has_many_hosts and any(is_unanswered(flow) or flow.verdict == "denied" for flow in shown):
        why = "kubectl weavemesh why" if cli.program.is_plugin else "weavemesh --on all why"
        hints = [*hints, _BOTH_ENDS.format(why=why)]
    is_wide = not is_narrow()
    return Result(shown, [Table(COLUMNS, [row(flow, is_wide=is_wide) for flow in shown])], notes=notes, hints=hints)


def _addresses(client: ApiClient, wanted: _Filter) -> _Addresses:
    texts = [text for text in (wanted.pod, wanted.to) if text]
    if not texts:
        return {}
    domain = domain_of(client.ask(LOCAL_STATUS, LOCAL))
    return {text: _resolve(client, text, domain=domain) for text in texts}


def _resolve(client: ApiClient, text: str, *, domain: str | None) -> dict[str, str | None]:
    """Resolve a name, and return a map from each of its addresses to the name of the pod at that address, or to None.

    As in DNS, a name that the mesh file defines takes precedence over a pod or host with the same name.
    """
    signed = client.ask(REPLICAS, ReplicasQuery(name=text)).addresses or ()
    names = ask_names(client, *signed or (text,))
    return dict.fromkeys(signed) | {
        address: f"{name.namespace}/{name.name}".removeprefix("/") if name.kind in ("pod", "container") else None
        for called in signed or (text,)
        for name in names_called(names, called, domain=domain)
        for address in name.addresses
    }


def _name_hints(
    cli: Invocation, agent: ApiClient, wanted: _Filter, addresses: _Addresses, *, command: tuple[str, ...]
) -> list[str]:
    """Return hints if a `--pod` or `--to` name matches nothing, or if the pod runs on a host that is not queried."""
    hints = []
    if wanted.pod and addresses[wanted.pod] and not cli.has_many_hosts:
        try:
            pod_of_this_host(agent, wanted.pod, (*command, "--pod", wanted.pod))
        except UserError as error:
            hints.append(str(error))
    for name in addresses:
        with suppress(ValueError):
            ip_address(name)
            continue
        # A `--to` value with a dot may be an external domain, which need not exist in the mesh.
        if not addresses[name] and not (name == wanted.to and "." in name):
            remedy = f"`{cli.program.name} ps --all` lists all names and addresses"
            hints.append(f"nothing in the mesh is called {name!r}; {remedy}")
    return hints


def _selection(wanted: _Filter, addresses: _Addresses) -> Selection:
    pod, to = (None if text is None else Called(text, addresses.get(text, {})) for text in (wanted.pod, wanted.to))
    return Selection(pod, to, wanted.dropped)


def row(flow: Flow, *, is_wide: bool = True) -> tuple[Cell, ...]:
    """Return the table cells for a flow. Unless `is_wide`, a named endpoint is shown without its address."""
    now, at = time.localtime(), time.localtime(flow.at)
    is_today = now[:3] == at[:3]
    several = f" \N{MULTIPLICATION SIGN}{flow.connections}" if (flow.connections or 1) > 1 else ""
    names = (
        flow.source_name and in_cluster(flow.source_name, flow.source_cluster),
        in_cluster(flow.destination_name, flow.destination_cluster) if flow.destination_name else flow.domain,
    )
    source, destination = names[0] or flow.source, names[1] or flow.destination
    if is_wide:
        via = f" via {flow.service}" if flow.service not in (None, flow.destination) else ""
        source, destination = endpoint(flow.source, names[0]), endpoint(flow.destination, names[1]) + via
    source += " (device)" if flow.source in flow.devices else ""
    destination += " (device)" if flow.destination in flow.devices else ""
    if flow.gateway:
        destination += f" via {flow.gateway}"
    return (
        time.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M:%S", at),
        f"{flow.state or ''}{several}",
        source,
        destination,
        protocol_and_port(flow.protocol, flow.port),
        "" if flow.packets is None else str(flow.packets),
        "" if flow.bytes_ is None else size(flow.bytes_),
        _verdict(flow),
    )


def _verdict(flow: Flow) -> Styled:
    if is_unanswered(flow) and flow.verdict == "allowed":
        return Styled("allowed here, no answer", "warning")
    if flow.labels_unknown:
        why = ": labels were not yet known"
    elif flow.policies:
        why = f" by {', '.join(flow.policies)}"
    else:
        why = f": {flow.reason}" if flow.reason else ""
    return Styled(flow.verdict + why, _STYLES[flow.verdict])
