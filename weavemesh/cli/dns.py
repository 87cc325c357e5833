"""`weavemesh dns` and `weavemesh dns-args`: names in the mesh, and how containers look them up."""

import argparse

from tabulate import tabulate

from weavemesh.base.formatting import printable
from weavemesh.cli.output import agent_of, print_json, print_note, print_sentences
from weavemesh.directory.requests import ask_names
from weavemesh.dns.client_options import NDOTS
from weavemesh.dns.requests import ADD_NAME, REMOVE_NAME, NameRequest
from weavemesh.pods.model import GATEWAY_IPV4
from weavemesh.status.requests import BRIEF, STATUS


def add(arguments: argparse.Namespace) -> int:
    """Add a name for each address."""
    client = agent_of(arguments)
    sentences = [
        sentence
        for address in arguments.addresses
        for sentence in client.ask(ADD_NAME, NameRequest(name=arguments.name, address=address)).sentences
    ]
    print_sentences(sentences, as_json=arguments.json)
    return 0


def remove(arguments: argparse.Namespace) -> int:
    """Remove a name from one address or from all."""
    request = NameRequest(name=arguments.name, address=arguments.address)
    changed = agent_of(arguments).ask(REMOVE_NAME, request)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def list_names(arguments: argparse.Namespace) -> int:
    """List the names that were added, on all hosts."""
    names = ask_names(agent_of(arguments), added=True)
    if arguments.json:
        print_json(names)
    elif names:
        headers = ["NAME", "ADDRESS", "ADDED ON", "NO ANSWER BECAUSE"][: 4 if any(one.conflict for one in names) else 3]
        cells = ((one.name, one.addresses[0], one.nickname or one.peer, one.conflict or "") for one in names)
        rows = [[printable(text) for text in row[: len(headers)]] for row in cells]
        print(tabulate(rows, headers=headers, tablefmt="plain", disable_numparse=True))
    else:
        print_note("no names were added with `weavemesh dns add`; `weavemesh ps --all` lists hosts and containers")
    return 0


def dns_args(arguments: argparse.Namespace) -> int:
    """Print the options with which a container looks up names at this host. Nothing if the host does not answer."""
    dns = agent_of(arguments).ask(STATUS, BRIEF).dns
    options = [] if dns is None else [f"--dns={GATEWAY_IPV4}", f"--dns-search={dns.domain}", f"--dns-option={NDOTS}"]
    if dns is None and not arguments.json:
        print_note("this host runs no DNS server, so there are no options for containers")
    print_json(options) if arguments.json else print(*options)
    return 0
