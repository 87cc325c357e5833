"""Local API requests for managing and looking up DNS names, and the DNS server's section of the status report."""

from collections.abc import Mapping
from ipaddress import IPv4Address

from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Request


class NameRequest(Struct, frozen=True, kw_only=True):
    """A request to add a name for an address, or to remove a name."""

    name: str
    """The DNS name, with or without the mesh domain."""
    address: str | None = None
    """The IPv4 address for the name. When removing a name, None removes it from all addresses."""


def check_destination(address: IPv4Address) -> None:
    """Check that a DNS name may point to `address`. Raises UserError if it is in 0.0.0.0/8 or is the broadcast address,
    to which no client can connect.
    """
    if address.packed[0] == 0 or address == IPv4Address("255.255.255.255"):
        raise UserError(
            f"{address} is not the address of a host", remedy="give the address at which clients reach the server"
        )


class DnsStatus(Struct, frozen=True, kw_only=True):
    """The status of this host's DNS server."""

    domain: str
    upstream: tuple[str, ...]
    """The host's resolvers for names outside the mesh."""
    entries: int
    """The number of names in the mesh."""
    answered: int
    """The number of queries handled since the agent started."""
    dropped: int
    """The number of queries dropped under overload."""
    shared_names: Mapping[str, tuple[str, ...]] = {}
    """The peer names of the hosts that share each host name. NAME.HOST does not resolve for these."""
    problem: Problem | None = None
    """Why containers cannot resolve names outside the mesh."""


class ReplicasQuery(Struct, frozen=True, kw_only=True):
    """A request for the addresses of all replicas behind a DNS name.

    The name is looked up in the mesh file and, if `project` is set, among the services of that Compose project.
    """

    name: str
    project: str = ""
    as_target: bool = False
    """If true, the name is looked up only in the mesh, as if an entry of the mesh file pointed to it."""


class Replicas(Struct, frozen=True, kw_only=True):
    """The response to a `ReplicasQuery`."""

    addresses: tuple[str, ...] | None
    """One address for each replica. None if neither the project nor the mesh file defines the name."""
    source: str = ""
    """Text to print after the queried name, such as "stands for db in the mesh file". Empty if the name belongs to the
    Compose project.
    """


REPLICAS = Request("GET", "/v1/names/replicas", ReplicasQuery, Replicas)
ADD_NAME = Request("POST", "/v1/names/add", NameRequest, Changed)
REMOVE_NAME = Request("POST", "/v1/names/remove", NameRequest, Changed)
