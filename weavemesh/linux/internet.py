"""Lists the networks that are not part of the public internet from this host's point of view."""

from ipaddress import ip_network
from typing import Final

from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPNetwork
from weavemesh.linux.host_view import HostView

NOT_PUBLIC: Final = tuple(
    ip_network(text)
    for text in (
        *("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12"),
        *("192.0.0.0/24", "192.168.0.0/16", "198.18.0.0/15", "224.0.0.0/3"),
        # Azure serves each virtual machine's configuration at this public address.
        "168.63.129.16/32",
        # Global unicast IPv6 addresses exist only in 2000::/3.
        *("::/3", "4000::/2", "8000::/1"),
    )
)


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
