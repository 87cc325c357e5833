"""API requests for routes. The agent stores and applies each change before it responds."""

from typing import Literal

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request

State = Literal["active", "no-gateway", "serving", "skipped"]
Source = Literal["mesh file", "local", "option"]


class RouteStatus(Struct, frozen=True, kw_only=True):
    """A route from this host to a network outside the mesh."""

    network: str
    gateways: tuple[str, ...]
    """The gateway names as the operator gave them, in order of preference."""
    peers: tuple[str | None, ...]
    """The peer ID of each gateway. An entry is None while its name cannot be resolved."""
    state: State
    """How this host handles the network's packets. It sends them to a gateway (`active`), is a gateway itself
    (`serving`), leaves them to its ordinary routing table (`skipped`), or drops them because no gateway is usable
    (`no-gateway`).
    """
    gateway: str | None = None
    """The gateway in use, if the route is `active`."""
    reason: str = ""
    """Why the route is skipped, why gateways are unusable, and which addresses are excluded."""
    is_option: bool = False
    """True if the route comes from `--route`."""
    sources: tuple[Source, ...] = ()
    """Where the route was configured. `local` means `route add` or an invitation."""
    exceptions: tuple[str, ...] = ()
    """The parts of the network that bypass the mesh here, such as this host's LAN, routers or containers."""

    @property
    def peer(self) -> str | None:
        """The peer ID of the gateway in use, or None if no gateway is in use."""
        return None if self.gateway is None else self.peers[self.gateways.index(self.gateway)]

    @property
    def summary(self) -> str:
        """A one-line description of the route's state that begins with the network."""
        state = {
            "active": f"goes through {self.gateway}",
            "no-gateway": "has no gateway, so its packets are dropped",
            "serving": "has this host as a gateway",
            "skipped": "is skipped on this host",
        }[self.state]
        return f"{self.network} {state}" + (f" ({self.reason})" if self.reason else "")

    def __str__(self) -> str:
        return f"the route to {self.summary}"


class AddRouteRequest(Struct, frozen=True, kw_only=True):
    """Add a route, or replace its gateways."""

    network: str
    gateways: tuple[str, ...]
    ssh_connection: str = ""
    """The caller's SSH_CONNECTION environment variable, if the caller runs on the agent's host."""


class RemoveRouteRequest(Struct, frozen=True, kw_only=True):
    """Remove a route that was added on this host."""

    network: str


LIST_ROUTES = Request("GET", "/v1/routes", Nothing, tuple[RouteStatus, ...])
ADD_ROUTE = Request("POST", "/v1/routes/add", AddRouteRequest, Changed, timeout_s=40.0)
REMOVE_ROUTE = Request("POST", "/v1/routes/remove", RemoveRouteRequest, Changed, timeout_s=40.0)
