"""`weavemesh ipam` allocates, releases or looks up addresses."""

from ipaddress import IPv4Address, IPv4Network

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.base.terminal import paragraphs
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result, plain, sentences
from weavemesh.containers.ipam import requests


@click.command(cls=Command, example="ipam lookup 10.32.0.7", on="one")
@click.argument("action", type=click.Choice(["lookup", "allocate", "claim", "release", "yield"]), metavar="ACTION")
@click.argument("subject", metavar="IDENT|ADDRESS|CIDR")
@click.argument("second", required=False, metavar="[ADDRESS|NAME]")
@click.pass_obj
def ipam(cli: Invocation, action: str, subject: str, second: str | None) -> Output:
    """Allocate, release or look up addresses. IDENT is your name for an address's holder.

    \b
    lookup ADDRESS|NAME|IDENT  show what uses an address, or the address of a name
    allocate IDENT             allocate any free address
    claim IDENT ADDRESS        allocate a specific address
    release IDENT              release the address held by IDENT
    yield CIDR [NAME]          give up a block that the host NAME also claims
    """
    _check(action, subject, second)

    def ask(agent: ApiClient) -> Result:
        answer = _answer(agent, action, subject, second)
        if isinstance(answer, Changed):
            return sentences(answer.sentences)
        if action == "lookup" and answer.address == subject:
            return Result(answer, [paragraphs([answer.sentence])])
        return plain(answer, [answer.address])

    return cli.ask(ask)


def _answer(client: ApiClient, action: str, subject: str, second: str | None) -> requests.Holder | Changed:
    match action:
        case "lookup":
            return client.ask(requests.LOOKUP, requests.LookupRequest(subject=subject))
        case "allocate":
            return client.ask(requests.ALLOCATE, requests.AllocateRequest(ident=subject))
        case "claim":
            return client.ask(requests.CLAIM, requests.ClaimRequest(ident=subject, address=str(second)))
        case "release":
            return client.ask(requests.RELEASE, requests.ReleaseRequest(ident=subject))
        case _:
            return client.ask(requests.YIELD, requests.YieldRequest(range=subject, peer=second))


def _check(action: str, subject: str, second: str | None) -> None:
    """Raise UserError if the arguments do not fit the action. This check needs no running agent."""
    if action != "yield" and (action == "claim") != (second is not None):
        wanted = "an ident and an address" if action == "claim" else "one argument"
        raise UserError(
            f"`weavemesh ipam {action}` takes {wanted}", remedy="see `weavemesh ipam --help`", exit_status=2
        )
    try:
        if action == "claim":
            IPv4Address(second)
        elif action == "yield":
            IPv4Network(subject)
    except ValueError as error:
        raise UserError(
            str(error), remedy="write an address like 10.32.0.7, or a block like 10.32.0.0/24", exit_status=2
        ) from error
