"""`weavemesh rmpeer` and `weavemesh ipam`: remove peers, and manage addresses, through the running agent."""

import argparse
from ipaddress import IPv4Address, IPv4Network

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.cli.output import agent_of, print_json, print_sentences
from weavemesh.ipam.requests import (
    ALLOCATE,
    CLAIM,
    LOOKUP,
    RELEASE,
    REMOVE,
    YIELD,
    AllocateRequest,
    ClaimRequest,
    Holder,
    LookupRequest,
    ReleaseRequest,
    RemoveRequest,
    YieldRequest,
)


def rmpeer(arguments: argparse.Namespace) -> int:
    """Remove a peer that will not come back, and print what happens to its addresses."""
    if (arguments.peer is None) != arguments.without_secret:
        raise UserError(
            "`weavemesh rmpeer` takes a name or --without-secret", remedy="see `weavemesh rmpeer --help`", exit_status=2
        )
    client = agent_of(arguments)
    changed = client.ask(REMOVE, RemoveRequest(peer=arguments.peer))
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def ipam(arguments: argparse.Namespace) -> int:
    """Run one of the actions. It prints an address alone on a line, for scripts."""
    _check(arguments)
    answer = _answer(agent_of(arguments), arguments)
    if isinstance(answer, Changed):
        print_sentences(answer.sentences, as_json=arguments.json)
    elif arguments.json:
        print_json(answer)
    elif arguments.action == "lookup" and answer.address == arguments.subject:
        print(answer.sentence)
    else:
        print(answer.address)
    return 0


def _answer(client: ApiClient, arguments: argparse.Namespace) -> Holder | Changed:
    subject: str = arguments.subject
    match arguments.action:
        case "lookup":
            return client.ask(LOOKUP, LookupRequest(subject=subject))
        case "allocate":
            return client.ask(ALLOCATE, AllocateRequest(ident=subject))
        case "claim":
            return client.ask(CLAIM, ClaimRequest(ident=subject, address=arguments.other))
        case "release":
            return client.ask(RELEASE, ReleaseRequest(ident=subject))
        case _:
            return client.ask(YIELD, YieldRequest(range=subject, peer=arguments.other))


def _check(arguments: argparse.Namespace) -> None:
    """UserError if the arguments are wrong, before the agent is asked."""
    if arguments.action != "yield" and (arguments.action == "claim") != (arguments.other is not None):
        wanted = "an ident and an address" if arguments.action == "claim" else "one argument"
        raise UserError(
            f"`weavemesh ipam {arguments.action}` takes {wanted}", remedy="see `weavemesh ipam --help`", exit_status=2
        )
    try:
        if arguments.action == "claim":
            IPv4Address(arguments.other)
        elif arguments.action == "yield":
            IPv4Network(arguments.subject)
    except ValueError as error:
        raise UserError(
            str(error), remedy="write an address like 10.32.0.7, or a block like 10.32.0.0/24", exit_status=2
        ) from error
