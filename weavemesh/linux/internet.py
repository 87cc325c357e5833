"""Lists the networks that are not part of the public internet from this host's point of view."""

from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPNetwork
from weavemesh.linux.host_view import HostView


def non_public_networks(view: HostView) -> tuple[IPNetwork, ...]:
    """Return the private and reserved networks, plus the public networks that are directly attached to this host."""
    local = {route.destination for route in view.others_routes() if route.gateway is None}
    local |= {entry.address.network for entry in view.addresses}
    public = (
        network
        for network in local
        if network.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN
        and not any(network[0] in closed and network[-1] in closed for closed in NOT_PUBLIC)
    )
    return (*NOT_PUBLIC, *sorted(public, key=str))
