"""Add, remove or list names in the mesh.

Group: containers
"""

import argparse
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from weavemesh.base.errors import UserError
from weavemesh.base.table import Below, Column, Shorten, host_column, table
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared.command import Command, address
from weavemesh.cli.shared.output import agent_of, print_json, print_note, print_sentences
from weavemesh.directory.requests import ask_names
from weavemesh.dns.requests import ADD_NAME, REMOVE_NAME, NameRequest

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts

_COLUMNS = (
    Column("NAME", Shorten(9, to=24, tail=5)),
    Column("ADDRESS"),
    host_column("ADDED ON"),
    Column("NO ANSWER BECAUSE", Below(1)),
)


def declare(command: Command) -> None:
    command.has_commands(example="weavemesh dns list")
    add = command.add_command("add", "add a name for an address")
    add.runs(
        _add,
        example="weavemesh dns add printer 192.168.1.9",
        more="Hosts and containers have names without it. An address of the mesh gets a name on the host that owns it.",
    )
    add.add_argument("name", metavar="NAME", help="the name, with or without the domain of the mesh")
    add.add_argument("addresses", nargs="+", type=address, metavar="ADDRESS", help="an IPv4 address")
    remove = command.add_command("remove", "remove a name that was added on this host")
    remove.runs(_remove, example="weavemesh dns remove printer")
    remove.add_argument("name", metavar="NAME")
    remove.add_argument("address", nargs="?", type=address, metavar="ADDRESS", help="only from this one (default: all)")
    show = command.add_command("list", "list the names that were added, on all hosts")
    show.runs(_list_names, example="weavemesh dns list", more="`weavemesh ps --all` lists all names.")
    add.reaches("one")
    remove.reaches("several")
    show.reaches("all", _list_on_hosts)
    for action in (add, remove, show):
        action.add_json()


def _add(arguments: argparse.Namespace) -> int:
    """Add a name for each address."""
    for text in arguments.addresses:  # all of them, before the first one is added
        try:
            IPv4Address(text)
        except ValueError as error:
            raise UserError(f"{text!r} is not an IPv4 address", remedy="write it like 10.32.0.7") from error
    client = agent_of(arguments)
    sentences = [
        sentence
        for address in arguments.addresses
        for sentence in client.ask(ADD_NAME, NameRequest(name=arguments.name, address=address)).sentences
    ]
    print_sentences(sentences, as_json=arguments.json)
    return 0


def _remove(arguments: argparse.Namespace) -> int:
    """Remove a name from one address or from all."""
    request = NameRequest(name=arguments.name, address=arguments.address)
    changed = agent_of(arguments).ask(REMOVE_NAME, request)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def _list_on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    from weavemesh.cli.shared.on_hosts import on_any

    return on_any(arguments, hosts)


def _list_names(arguments: argparse.Namespace) -> int:
    """List the names that were added, on all hosts."""
    names = ask_names(agent_of(arguments), added=True)
    if arguments.json:
        print_json(names)
    elif names:
        count = 4 if any(name.conflict for name in names) else 3
        rows = [
            (name.name, name.addresses[0], name.nickname or name.peer, Styled(name.conflict or "", "warning"))
            for name in names
        ]
        print(table(_COLUMNS[:count], [row[:count] for row in rows]), end="")
    else:
        print_note("no names were added with `weavemesh dns add`; `weavemesh ps --all` lists hosts and containers")
    return 0
