"""`weavemesh route` adds, removes or lists routes to the networks behind hosts."""

import os
from collections.abc import Sequence
from contextlib import suppress

import click

from weavemesh.access.routes import requests
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.table import Column, Cut, Table
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.config.routes import parse_gateways, parse_network

_COLUMNS = (
    Column("NETWORK"),
    Column("GATEWAYS", Cut(2, to=24)),
    Column("STATE"),
    Column("IN USE"),
    Column("SOURCE"),
    Column("NOTE", Cut(1), is_prose=True),
)
_SOURCES = {"local": "this host", "option": "--route"}


@click.group(cls=Group)
def route() -> None:
    """Add, remove or list routes to networks behind hosts. The mesh file (`weavemesh apply`) is their usual place."""


@route.command(example="route add 172.20.0.0/24 --via host2,host3", on="all")
@click.argument("network", help="a network or one address outside the mesh")
@click.option("--via", required=True, multiple=True, metavar="HOST,...", help="the gateways, the preferred one first")
@click.pass_obj
def add(cli: Invocation, network: str, via: Sequence[str]) -> Output:
    """Add a route to a network, or replace the route's gateways.

    Prefer `routes` in the mesh file (`weavemesh apply`), which also reaches hosts that join later. Otherwise use `--on
    all`, because every host needs the route, including the gateways.
    """
    request = requests.AddRouteRequest(
        network=str(parse_network(network)),
        gateways=parse_gateways(via),
        ssh_connection=os.environ.get("SSH_CONNECTION", "") if cli.hosts is None else "",
    )
    hints = ["nodes that join later get only the routes of the option `route`"] if cli.program.is_plugin else []
    if cli.hosts is not None and len(cli.hosts) > 1:
        # Configure the gateways first, so that the other hosts can use them immediately. Errors are ignored at this
        # point, because the request is repeated on all hosts below.
        for name in request.gateways:
            with suppress(UserError):
                cli.hosts.running(name).agent.ask(requests.ADD_ROUTE, request)
    return cli.ask(lambda agent: sentences(agent.ask(requests.ADD_ROUTE, request).sentences)._replace(hints=hints))


@route.command(example="route remove 172.20.0.0/24", on="all")
@click.argument("network", help="the network of the route")
@click.pass_obj
def remove(cli: Invocation, network: str) -> Output:
    """Remove a route. Traffic to that network then follows the host's own routes."""
    request = requests.RemoveRouteRequest(network=str(parse_network(network)))
    return cli.ask(lambda agent: sentences(agent.ask(requests.REMOVE_ROUTE, request).sentences))


@route.command("list", example="route list", on="all")
@click.pass_obj
def list_routes(cli: Invocation) -> Output:
    """List this host's routes and the gateways in use."""

    def ask(agent: ApiClient) -> Result:
        routes = agent.ask(requests.LIST_ROUTES)
        rows = [
            (
                status.network,
                ",".join(status.gateways),
                Styled(status.state, "bad" if status.state == "no-gateway" else None),
                status.gateway or "-",
                ", ".join(_SOURCES.get(source, source) for source in status.sources),
                status.reason,
            )
            for status in routes
        ]
        how = f"`{cli.program.name} route add`" if cli.program.is_plugin else "`weavemesh apply`"
        empty_note = f"there are no routes here; add one with {how}"
        return Result(routes, [Table(_COLUMNS, rows)], if_empty=empty_note)

    return cli.ask(ask)
