"""`weavemesh rmpeer` removes a host that will not come back, so that other hosts can reuse its addresses."""

from collections.abc import Iterator
from contextlib import suppress

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output
from weavemesh.cli.shared.target_changes import change_targets
from weavemesh.containers.ipam.requests import REMOVE, RemoveRequest
from weavemesh.mesh.control.requests import FORGET, ForgetRequest
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS


@click.command(cls=Command, example="rmpeer web3", on="one")
@click.argument(
    "peer",
    required=False,
    metavar="[HOST]",
    help="name or ID, as in `weavemesh status peers`",
    shell_complete=completion.HOSTS,
)
@click.option("--without-secret", is_flag=True, help="remove all hosts that do not have the new cluster secret")
@click.pass_obj
def rmpeer(cli: Invocation, *, peer: str | None, without_secret: bool) -> Output:
    """Remove a host that is permanently gone, so that its addresses can be reused.

    Run this on any one host. A running host cannot be removed, and one that returns keeps its addresses unless others
    already use them. If a host was rebuilt, its name selects the former identity here.
    """
    if (peer is None) != without_secret:
        name = f"{cli.program.name} rmpeer"
        raise UserError(f"`{name}` takes a name or --without-secret", remedy=f"see `{name} --help`", exit_status=2)
    remove, forget = RemoveRequest(peer=peer), ForgetRequest(targets=(), removed=peer or "")

    def change(agent: ApiClient) -> list[str]:
        sentences = [*agent.ask(REMOVE, remove).sentences, *agent.ask(FORGET, forget).sentences]
        # The host is removed by now, so the command must not fail for lack of a status.
        with suppress(UserError):
            sentences += dependents(agent.ask(STATUS, BRIEF))
        return sentences

    return change_targets(cli, change)


def dependents(report: StatusReport) -> Iterator[str]:
    """Yield a sentence for each route of this host that still names a removed host."""
    removed = {gone.peer for gone in report.ipam.gone}
    for route in report.routes:
        gateways = [name for name, peer in zip(route.gateways, route.peers, strict=True) if peer in removed]
        if not gateways:
            continue
        if "mesh file" in route.sources:
            remedy = "apply the mesh file again"
        elif route.is_option:
            remedy = "give its ID in --route"
        else:
            remedy = "add the route again on each host"
        yield (
            f"the route to {route.network} still names the removed {', '.join(gateways)}; once another host has "
            f"replaced it, {remedy}"
        )
