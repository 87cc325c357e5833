"""API requests that add or remove a host's extra mesh address (`weavemesh expose`), and the status report of a pod."""

from typing import Final

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request

RING_SUBJECT: Final = "the address ring"
"""The `Problem.subject` by which commands recognise the problem that the ring cannot be written to disk. While that
problem lasts, a crash would undo the freeing of addresses.
"""


class ExposeRequest(Struct, frozen=True, kw_only=True):
    """A request to give this host an additional mesh address. If `address` is set, exactly that address is used."""

    address: str | None = None


class Exposed(Struct, frozen=True, kw_only=True):
    """The additional mesh addresses from `weavemesh expose`, IPv4 first."""

    addresses: tuple[str, ...]


class PodStatus(Struct, frozen=True, kw_only=True):
    """A pod or container that is attached to the mesh on this host."""

    ident: str
    """The key under which this host stores the address. For a pod, it consists of network, container and interface."""
    pod: str | None
    """The pod's "namespace/name", if the runtime sends it."""
    addresses: tuple[str, ...]
    """The pod's addresses, IPv4 first."""
    host_interface: str
    """The pod's interface on the host, or "none" if the address was allocated manually or the interface is gone."""
    container_id: str | None = None
    """The Docker container ID. None for the containers of other runtimes."""
    is_disconnected: bool = False
    """Whether this ephemeral host may not use the addresses, because its lease has expired or it has lost them."""


# The timeout is long because the agent may have to request addresses from another host.
EXPOSE = Request("POST", "/v1/expose", ExposeRequest, Exposed, timeout_s=30.0)
HIDE = Request("POST", "/v1/hide", Nothing, Changed, timeout_s=30.0)
