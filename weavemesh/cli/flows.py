"""List the connections of this host's pods and containers, and what network policies deny.

Group: traffic
"""

import argparse
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port, size
from weavemesh.base.table import Below, Brief, Cell, Column, Drop, Shorten, Table, table
from weavemesh.base.terminal import Style, Styled
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.find_pod import pod_of_this_host
from weavemesh.cli.shared.following import end, json_line, news
from weavemesh.cli.shared.output import Listing, agent_of, print_json, print_note
from weavemesh.cli.shared.reader import ending_with_reader
from weavemesh.directory.requests import ask_names, names_called
from weavemesh.flows.requests import FLOW_NEWS, FLOWS, Flow, Verdict
from weavemesh.status.explain import domain_of
from weavemesh.status.requests import BRIEF, STATUS

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts


def _name_only(end: str) -> str:
    return re.sub(r" \(.*| via .*", "", end)


_END: Final = (Brief(3, _name_only, hides="addresses"), Shorten(8, to=16, tail=5))
COLUMNS: Final = (
    Column("TIME", Drop(5), expected=8),
    Column("STATE", Drop(6), expected=10),
    Column("SOURCE", *_END, expected=30),
    Column("DESTINATION", *_END, expected=30),
    Column("PORT", expected=8),
    Column("PACKETS", Drop(2), right=True),
    Column("BYTES", Drop(4), right=True, expected=8),
    Column("VERDICT", Below(1, to=36), Below(7, to=24), Below(9), expected=24),
)
"""For the cells of `row`."""
_STYLES: Final[Mapping[Verdict, Style]] = {"allowed": "good", "denied": "bad", "would be denied": "warning"}
_BOTH_ENDS: Final = (
    "each host reports its own verdict: what the server's host denies is allowed, but unanswered, on the client's "
    "host; `{why} CLIENT SERVER PORT` asks both"
)
MISSED_INTERVAL_S: Final = 1.0
"""Between two lines about missed events."""
NAMES_INTERVAL_S: Final = 2.0
"""With --follow, the addresses of a name are looked up again after this time."""

_Addresses = Mapping[str, Mapping[str, str | None]]
"""For the names in --pod and --to: their addresses, each with the title of its pod. None if the name is no pod's."""


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh flows --follow --pod shop/web",
        more="It lists the connections that the kernel holds now, and the last denied ones. With --follow, it prints "
        "connections when they begin and when the kernel forgets them, for TCP two minutes after their end. If "
        "another host denies a connection, it is unanswered here, and denied there. A server outside the mesh has "
        "the name that the pod has looked up.",
    )
    command.add_argument("--follow", action="store_true", help="print what happens from now on, until interrupted")
    command.add_argument("--pod", metavar="POD", help="only from or to this pod, container or address")
    command.add_argument("--to", metavar="SERVER", help="only to this pod, container, host, domain or address")
    command.add_argument("--dropped", action="store_true", help="only what is denied or not answered")
    command.reaches("all", _on_hosts)
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Print the connections that the kernel holds now, or with `--follow` what happens from now on."""
    client = agent_of(arguments)
    if arguments.follow:
        with ending_with_reader():
            _follow(client, arguments)
        return 0
    wanted, notes, common_notes = _held(client, arguments)
    if arguments.json:
        print_json(wanted)
    elif wanted:
        print(table(COLUMNS, map(row, wanted)), end="", flush=True)
    else:
        print_note("the pods of this host have no such connections")
    if not wanted:
        _note_other_host(client, arguments)
    lost = next((flow for flow in wanted if _is_unanswered(flow) and not flow.protocol.isdigit()), None)
    if lost is not None and not arguments.json:
        question = f"{lost.source} {lost.destination} {protocol_and_port(lost.protocol, lost.port)}"
        print_note(f"for unanswered connections, ask why, for example `weavemesh why {question}`")
    for note in (*common_notes, *notes):
        print_note(note)
    return 0


def _follow(client: ApiClient, arguments: argparse.Namespace) -> None:
    shown = Table(COLUMNS)
    for number, (wanted, notes, common_notes) in enumerate(_news(client, arguments)):
        if arguments.json:
            print("".join(f"{json_line(flow)}\n" for flow in wanted), end="", flush=True)
        else:
            print(shown.add_noted(map(row, wanted)), end="", flush=True)
        if number == 0:
            _note_other_host(client, arguments)
        for note in (*common_notes, *notes):
            print_note(note)


def _on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    from weavemesh.cli.shared.on_hosts import one_table

    both_ends = _BOTH_ENDS.format(why="kubectl weavemesh why" if hosts.are_nodes else "weavemesh --on all why")

    def listings(client: ApiClient) -> Iterator[Listing[Flow]]:
        for listing in _news(client, arguments) if arguments.follow else [_held(client, arguments)]:
            is_lost = any(_is_unanswered(flow) or flow.verdict == "denied" for flow in listing.items)
            yield listing._replace(common_notes=[*listing.common_notes, both_ends]) if is_lost else listing

    none = "the pods of these hosts have no such connections"
    return one_table(arguments, hosts, listings, columns=COLUMNS, row=row, none=none)


def _held(client: ApiClient, arguments: argparse.Namespace) -> Listing[Flow]:
    """The wanted ones of the connections that the kernel holds now."""
    answer = client.ask(FLOWS)
    addresses = _addresses(client, arguments)
    wanted = [flow for flow in answer.flows if _is_wanted(flow, arguments, addresses)]
    missed = [f"{answer.missed} more are left out, those with the least traffic"] if answer.missed else []
    return Listing(wanted, [*answer.notes, *missed], () if wanted else _unknown_names(arguments, addresses))


def _news(client: ApiClient, arguments: argparse.Namespace) -> Iterator[Listing[Flow]]:
    """The wanted events from now on, without end."""
    said: set[str] = set()
    missed, next_line_at, next_names_at = 0, 0.0, 0.0
    addresses: _Addresses = {}
    for number, answer in enumerate(news(client, FLOW_NEWS)):
        if number == 0 or (answer.flows and time.monotonic() >= next_names_at):
            addresses = _addresses(client, arguments)
            next_names_at = time.monotonic() + NAMES_INTERVAL_S if number else 0.0
        notes = [note for note in answer.notes if note not in said]
        said.update(notes)
        missed += answer.missed
        if missed and time.monotonic() >= next_line_at:
            notes.append(f"{missed} events are missing here: there are more than the agent reads")
            missed, next_line_at = 0, time.monotonic() + MISSED_INTERVAL_S
        wanted = [flow for flow in answer.flows if _is_wanted(flow, arguments, addresses)]
        yield Listing(wanted, notes, () if number else _unknown_names(arguments, addresses))


def _addresses(client: ApiClient, arguments: argparse.Namespace) -> _Addresses:
    texts = [text for text in (arguments.pod, arguments.to) if text]
    if not texts:
        return {}
    names, domain = ask_names(client, *texts), domain_of(client.ask(STATUS, BRIEF))
    return {
        text: {
            address: f"{name.namespace}/{name.name}".removeprefix("/") if name.kind in ("pod", "container") else None
            for name in names_called(names, text, domain=domain)
            for address in name.addresses
        }
        for text in texts
    }


def _unknown_names(arguments: argparse.Namespace, addresses: _Addresses) -> Sequence[str]:
    """A note for each name that nothing has."""
    notes = []
    for name in addresses:
        with suppress(ValueError):
            ip_address(name)
            continue
        if not addresses[name] and not (name == arguments.to and "." in name):  # that may be a domain
            notes.append(f"nothing in the mesh is called {name!r}; `weavemesh ps --all` lists all names and addresses")
    return notes


def _note_other_host(client: ApiClient, arguments: argparse.Namespace) -> None:
    """Say on which host the pod runs if it is not this one."""
    if arguments.pod and _addresses(client, arguments)[arguments.pod]:
        follow = ("--follow",) if arguments.follow else ()
        try:
            pod_of_this_host(client, arguments.pod, ("flows", *follow, "--pod", arguments.pod))
        except UserError as error:
            print_note(str(error))


def _is_wanted(flow: Flow, arguments: argparse.Namespace, addresses: _Addresses) -> bool:
    def is_called(name: str, address: str, title: str | None) -> bool:
        has_title = title is not None and name in (title, title.rpartition("/")[2])
        users = addresses.get(name, {})
        # With another title, it is a connection of an earlier pod with this address.
        has_address = address in users and (title is None or users[address] in (None, title))
        return has_title or name == address or has_address

    is_source = arguments.pod is None or is_called(arguments.pod, flow.source, flow.source_name)
    if arguments.dropped and flow.verdict == "allowed" and not _is_unanswered(flow):
        return False
    is_domain = flow.domain is not None and flow.domain == (arguments.to or "").lower().removesuffix(".")
    if (
        arguments.to not in (None, flow.service)
        and not is_domain
        and not is_called(arguments.to, flow.destination, flow.destination_name)
    ):
        return False
    return is_source or is_called(arguments.pod, flow.destination, flow.destination_name)


def _is_unanswered(flow: Flow) -> bool:
    """A multicast group never answers."""
    with suppress(ValueError):
        if ip_address(flow.destination).is_multicast:
            return False
    return flow.state == "unanswered"


def row(flow: Flow) -> tuple[Cell, ...]:
    """The cells for a flow."""
    now, at = time.localtime(), time.localtime(flow.at)
    is_today = now[:3] == at[:3]
    several = f" \N{MULTIPLICATION SIGN}{flow.connections}" if (flow.connections or 1) > 1 else ""
    destination = end(flow.destination, flow.destination_name or flow.domain)
    return (
        time.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M:%S", at),
        f"{flow.state or ''}{several}",
        end(flow.source, flow.source_name),
        f"{destination} via {flow.service}" if flow.service not in (None, flow.destination) else destination,
        protocol_and_port(flow.protocol, flow.port),
        "" if flow.packets is None else str(flow.packets),
        "" if flow.bytes_ is None else size(flow.bytes_),
        _verdict(flow),
    )


def _verdict(flow: Flow) -> Styled:
    if _is_unanswered(flow) and flow.verdict == "allowed":
        return Styled("allowed here, no answer", "warning")
    why = f" by {', '.join(flow.policies)}" if flow.policies else f": {flow.reason}" if flow.reason else ""
    return Styled(flow.verdict + why, _STYLES[flow.verdict])
