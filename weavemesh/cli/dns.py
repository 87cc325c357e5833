"""`weavemesh dns` adds, removes or lists DNS names in the mesh."""

from collections.abc import Sequence
from ipaddress import IPv4Address

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.table import Column, Cut, Table, host_column
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.other_hosts import change_here
from weavemesh.cli.shared.parameters import (
    address,
)
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.containers.dns.requests import ADD_NAME, REMOVE_NAME, NameRequest, check_destination
from weavemesh.mesh.directory.names import relative
from weavemesh.mesh.directory.requests import ask_names
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS

_COLUMNS = (
    Column("NAME", Cut(9, to=24, tail=5)),
    Column("ADDRESS"),
    host_column("ADDED ON"),
    Column("NO ANSWER BECAUSE", Cut(1), is_prose=True),
)


@click.group(cls=Group)
def dns() -> None:
    """Add, remove or list DNS names. The mesh file (`weavemesh apply`) is the usual place for them."""


@dns.command(example="dns add printer 192.168.1.9", on="one")
@click.argument("name", help="the name, with or without the domain of the mesh")
@click.argument("addresses", nargs=-1, required=True, type=address, metavar="ADDRESS...", help="an IPv4 address")
@click.pass_obj
def add(cli: Invocation, name: str, addresses: Sequence[str]) -> Output:
    """Add a DNS name for one or more addresses.

    Hosts and containers get their names automatically. To name a mesh address, run this command on the host that owns
    the address. Prefer `names` in the mesh file (`weavemesh apply`), which depends on no single host.
    """
    # Validate all addresses before adding any of them.
    for text in addresses:
        try:
            check_destination(IPv4Address(text))
        except ValueError as error:
            raise UserError(f"{text!r} is not an IPv4 address", remedy="write it like 10.32.0.7") from error

    def ask(agent: ApiClient) -> Result:
        changes = [agent.ask(ADD_NAME, NameRequest(name=name, address=text)) for text in addresses]
        return sentences(sentence for changed in changes for sentence in changed.sentences)

    return cli.ask(ask)


@dns.command(example="dns remove printer", on="several")
@click.argument("name", help="the name to remove")
@click.argument("address", required=False, type=address, help="only from this address (default: all)")
@click.pass_obj
def remove(cli: Invocation, name: str, address: str | None) -> Output:
    """Remove a DNS name that was added on this host."""
    request = NameRequest(name=name, address=address)

    def holders(agent: ApiClient) -> set[str]:
        wanted = relative(name, domain_of(agent.ask(LOCAL_STATUS, LOCAL)))
        added = (entry for entry in ask_names(agent, added=True) if entry.kind == "custom")
        return {entry.peer for entry in added if entry.name.lower() == wanted and address in (None, *entry.addresses)}

    command = ("dns", "remove", name, *filter(None, [address]))
    return change_here(
        cli, lambda agent: agent.ask(REMOVE_NAME, request), what=f"the name {name}", holders=holders, command=command
    )


@dns.command("list", example="dns list", on="all")
@click.pass_obj
def list_names(cli: Invocation) -> Output:
    """List the names from `dns add`, the mesh file and exported Services.

    Use `weavemesh ps --all` to list the names of hosts and containers.
    """

    def ask(agent: ApiClient) -> Result:
        names = ask_names(agent, added=True)
        count = 4 if any(name.conflict for name in names) else 3
        rows = [
            (name.name, text, name.nickname or name.peer or "mesh file", Styled(name.conflict or "", "warning"))
            for name in names
            for text in [text for text in name.addresses if ":" not in text] or name.addresses or ["-"]
        ]
        program = cli.program.name
        empty_note = f"no names were added with `{program} dns add`; `{program} ps --all` lists hosts and containers"
        return Result(names, [Table(_COLUMNS[:count], [row[:count] for row in rows])], if_empty=empty_note)

    return cli.ask_any(ask)
