"""Says what a host loses where the mesh's range overlaps the addresses around it."""

from collections.abc import Iterator
from ipaddress import ip_network

from weavemesh.access.overlap.plan import Plan
from weavemesh.access.overlap.surroundings import Surroundings
from weavemesh.base.formatting import abridged
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.mesh.control.codes import RANGE_OVERLAP
from weavemesh.mesh.dependencies import Dependencies
from weavemesh.mesh.host import Host


def lines(host: Host, plan: Plan, around: Surroundings) -> Iterator[str]:
    """Yield the losses that may be harmless, and that the operator often cannot avoid."""
    for mesh in host.pool.networks():
        if networks := list(dict.fromkeys(_own_networks(mesh, plan, around))):
            yield (
                f"the mesh's range {mesh} overlaps {abridged(networks, at_most=3)}; of the machines in that range, "
                "this host reaches only its routers and its DNS and DHCP servers, and none reaches a published port"
            )
    for address, role in plan.colliding.items():
        if address not in around.addresses:
            user = _user(host, address)
            hidden = f", and this host's own programs may not reach {user} at that address" if user else ""
            yield f"{address}, {role}, is in the mesh's range, so {WORKLOAD}s do not reach that machine{hidden}"


def problems(host: Host, plan: Plan, around: Surroundings, needed: Dependencies) -> Iterator[Problem]:
    """Yield the losses that are certain."""
    mesh = host.config.ipalloc_range
    for name, address in sorted(around.bridges.items()):
        yield bridge_problem(name, address)
    for address, role in plan.colliding.items():
        user = host.directory.user(address)
        if user is not None and user[1].kind != "host" and user[0] == host.identity.name:
            sentence = f"{user[1].display_name} is cut off, because its address {address} is also {role}"
            yield RANGE_OVERLAP(sentence, remedy="create it again with another address", subject=str(address))
        elif user is not None and address in around.addresses and user[0] != host.identity.name:
            sentence = f"this host and its {WORKLOAD}s cannot reach {_user(host, address)}, because {address} is {role}"
            yield RANGE_OVERLAP(sentence, remedy="give one of them another address", subject=str(address))
    for address, role in needed.items():
        is_reached = address in around.addresses or address in around.routers or host.directory.user(address)
        if address in mesh and not is_reached:
            yield RANGE_OVERLAP(
                f"this host cannot reach {address}, {role}, because the mesh's range {mesh} contains that address",
                remedy="use an address outside the range instead",
                subject=str(address),
            )


def explanation(address: IPAddress, plan: Plan, around: Surroundings) -> Iterator[str]:
    """Yield a sentence if this address in the mesh's range also belongs to the host's own networks."""
    if role := plan.colliding.get(address):
        yield f"{address} is also {role}, outside the tunnel; the following is about that address in the mesh"
    elif route := next((route for route in plan.overlapping if address in route.destination), None):
        yield f"{address} also lies in {around.describe(route)}, but the mesh's range hides a machine there"


def bridge_problem(name: str, address: IPAddress) -> Problem:
    return RANGE_OVERLAP(
        f"the mesh's range overlaps the bridge {name} at {address}, and cuts off what is attached to it",
        remedy="give that bridge another subnet, or remove it",
        subject=name,
    )


def _own_networks(mesh: IPNetwork, plan: Plan, around: Surroundings) -> Iterator[str]:
    """Describe the host's routes into a range, and its addresses there that lack a route."""
    single = set(map(ip_network, plan.colliding))
    routes = [
        route for route in plan.overlapping if overlap(route.destination, mesh) and route.destination not in single
    ]
    yield from map(around.describe, routes)
    for own, name in around.addresses.items():
        if own in mesh and not any(own in route.destination for route in routes):
            yield f"{own} on {name}"


def _user(host: Host, address: IPAddress) -> str | None:
    if (user := host.directory.user(address)) is None:
        return None
    peer, entry = user
    name = host.directory.display_name(peer)
    return f"the host {name}" if entry.kind == "host" else f"{entry.display_name} on {name}"
