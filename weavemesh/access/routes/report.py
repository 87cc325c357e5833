"""Describes in plain language the problems of a routed network on this host, and which of its addresses bypass the
mesh. This module does no I/O.
"""

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from weavemesh.access.routes import codes
from weavemesh.access.routes.decision import Decision
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.formatting import and_more
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPNetwork
from weavemesh.mesh.connectivity.finding.networks import PRIVATE_RANGES
from weavemesh.mesh.peers.routes import LocalPrefix

LISTED_MAX: Final = 3
"""Maximum number of prefixes to name in a message about the parts of a routed network that bypass the mesh."""


def exceptions_of(exceptions: Sequence[LocalPrefix]) -> str:
    """Return a phrase that lists the parts of a routed network that this host reaches without the mesh, or "" if there
    are none.
    """
    return f"{_listed(exceptions)} {'stay' if exceptions[1:] else 'stays'} local" if exceptions else ""


def overrides(routes: Sequence[LocalPrefix]) -> str:
    """Return a phrase that lists the host's own routes that a route through the mesh replaces, or "" for none."""
    return f"overrides this host's {'routes' if routes[1:] else 'route'} to {_listed(routes)}" if routes else ""


def _listed(parts: Sequence[LocalPrefix]) -> str:
    named = []
    for part in parts[:LISTED_MAX]:
        addresses = part.prefix[0] if part.prefix.num_addresses == 1 else part.prefix
        named.append(f"{addresses} on {part.interface}" if part.interface else str(addresses))
    return ", ".join(named) + and_more(len(parts) - LISTED_MAX)


def problems_of(
    decision: Decision,
    status: RouteStatus,
    *,
    kept: Mapping[str, str],
    is_any_up: bool = False,
    is_any_replaced: bool = False,
) -> Iterator[Problem]:
    """Yield the problems of a routed network on this host.

    `kept` maps each address that was left out of the route to the reason why the host depends on it. `is_any_up` is
    true if at least one gateway responds, and `is_any_replaced` if the name of one now means another host.
    """
    network, subject = decision.routed.network, status.network
    if decision.outage:
        sentence = f"this host cannot be a gateway to {network}: {decision.outage}"
        remedy = "restore its link and its route"
        if decision.collision and decision.collision.is_container_bridge:
            remedy = "a route cannot lead to a container bridge; attach those containers to the mesh, or renumber it"
        yield codes.GATEWAY_WITHDRAWN(sentence, remedy=remedy, subject=subject)
    if status.state == "no-gateway":
        remedy = _no_gateway_remedy(status, is_any_up=is_any_up, is_any_replaced=is_any_replaced)
        yield codes.NO_GATEWAY(str(status), remedy=remedy, subject=subject)
    if decision.collision:
        yield _overlap(decision)
    if kept and decision.routed.role in ("client", "skipped") and decision.routed.exceptions:
        address, role = next(iter(kept.items()))
        more = and_more(len(kept) - 1)
        is_inside = any(part.interface for part in decision.routed.exceptions)
        yield codes.ROUTE_UNSAFE(
            f"the route to {network} leaves out {address}{more}, whose packets stay unencrypted, because the route "
            f"would have cut off this address, {role}",
            remedy=_narrowing_remedy(network) + ("; if this host is in that network, make it a gateway" * is_inside),
            subject=subject,
        )


def _no_gateway_remedy(status: RouteStatus, *, is_any_up: bool, is_any_replaced: bool) -> str:
    if is_any_replaced:
        return f"if the new host is yours, {_move_to_new_host(status)}"
    if not is_any_up:
        advice = _new_gateway_advice(status)
        return f"check that a gateway runs, and see `weavemesh status` there; if it was rebuilt, {advice}"
    if status.sources == ("local",):
        command = _add_command(status)
        return (
            f"a gateway needs the route too, so run `{command}` there; if it has it, `weavemesh status` there says why"
        )
    return "`weavemesh status` and `weavemesh route list` on the gateway say why"


def _add_command(status: RouteStatus) -> str:
    # A gateway that was specified by ID is displayed with its self-chosen nickname. That text is untrusted, so the
    # suggested command uses the bare ID.
    names = (peer if peer and peer in name else name for name, peer in zip(status.gateways, status.peers, strict=True))
    return shlex.join(["weavemesh", "route", "add", status.network, "--via", ",".join(names)])


def _move_to_new_host(status: RouteStatus) -> str:
    """Return how to move a route to the host that now has its gateway's name."""
    if "mesh file" in status.sources:
        return "apply the mesh file again, and confirm the new gateway"
    if "option" in status.sources:
        return "name it by its new ID in the agent's options"
    return f"run `{_add_command(status)}` there, and then on each host that uses the route"


def _new_gateway_advice(status: RouteStatus) -> str:
    """Return how to move a route to a rebuilt gateway. Routes never follow a name, which any member can take."""
    if "mesh file" in status.sources:
        return "remove the old host, and apply the mesh file again"
    if "option" in status.sources:
        return "name it by its new ID in the agent's options"
    return "remove the old host, and add the route again"


def refusal(network: IPNetwork, kept: Mapping[str, str]) -> Problem:
    """Return the error that `weavemesh route add` reports if the route would cut off addresses that the host depends
    on.
    """
    address, role = next(iter(kept.items()))
    sentence = f"a route to {network} would cut off {address}, {role}"
    return codes.ROUTE_UNSAFE(sentence, remedy=_narrowing_remedy(network), subject=str(network))


def _narrowing_remedy(network: IPNetwork) -> str:
    return "route smaller networks that leave it out" if network.num_addresses > 1 else "do without this route"


def _overlap(decision: Decision) -> Problem:
    own, network = decision.collision, decision.routed.network
    assert own is not None, "the caller has checked it"
    if decision.routed.role == "skipped":
        effect = "so this host cannot use the route"
    elif own.is_container_bridge or own.containers:
        effect = "so its containers cannot use the route, and their addresses and the host's stay local"
    else:
        effect = "so its machines with addresses of the route cannot connect to this host"
    kind = "container bridge" if own.is_container_bridge else "local network"
    remedy = (
        "create that network again with another subnet; for Docker, `default-address-pools` in daemon.json sets them"
        if own.is_container_bridge
        else f"if both are the same network, route all of {own.destination}; otherwise renumber one of them"
    )
    sentence = f"the {kind} {own.interface} ({own.destination}) overlaps the route to {network}, {effect}"
    return codes.ROUTE_OVERLAP(sentence, remedy=remedy, subject=str(network))


def public_route_warnings(networks: Iterable[IPNetwork]) -> Iterator[str]:
    """Yield a warning for each routed network with public addresses, whose machines may also be visitors."""
    for network in networks:
        if not any(network[0] in private and network[-1] in private for private in PRIVATE_RANGES):
            yield (
                f"warning: {network} has public addresses, which cannot reach the published ports of hosts that use "
                "this route; publish what they need on a gateway"
            )
