"""Stores this host's routes in the state directory."""

from collections.abc import Mapping
from functools import partial
from ipaddress import ip_network

from msgspec import Struct

from gossip import PeerName
from weavemesh.base import state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.state_file import StateFile
from weavemesh.base.types import IPNetwork, overlap


class Route(Struct, kw_only=True):
    """The stored state of a routed network: the operator's settings, the gateway in use, and the addresses that are
    left out of the route.
    """

    gateways: dict[str, PeerName | None]
    """The peer ID for each gateway name, in order of preference.

    A name is resolved only once, so that another host cannot take it over later.
    """
    is_option: bool = False
    is_safe: bool = False
    """True if this host has verified that the route cuts off no address that the host depends on.

    Only the addresses in the options are checked again. Otherwise a peer could disable the route by announcing a
    WireGuard endpoint inside the routed network.
    """
    had_own_route: bool = False
    """True if this host, as a gateway, has ever reached the network through a route other than its default route."""
    active: PeerName | None = None
    kept: dict[str, str] = {}
    """Maps each address that is left out of the route, because this host depended on it when the route was set up, to a
    phrase that explains the dependency.
    """
    subnets: tuple[str, ...] = ()
    """The connected networks in which the host was when it depended on `kept`. Empty if they are not known."""

    @property
    def is_checked(self) -> bool:
        """True if the host has determined whether the route would cut off any address that the host depends on, such as
        its DNS server.
        """
        return self.is_safe or bool(self.kept)

    def has_gateways_of(self, other: "Route") -> bool:
        """Return whether both routes have the same gateway hosts in the same order."""
        return [*self.gateways.values()] == [*other.gateways.values()]

    def continue_from(self, before: "Route") -> None:
        """Carry over what the host has learned about `before`, the route that this one replaces, such as which
        addresses to leave out. The gateway in use is kept only if both routes list the same gateways.
        """
        self.is_safe, self.kept, self.had_own_route = before.is_safe, before.kept, before.had_own_route
        self.subnets = before.subnets
        self.active = before.active if self.has_gateways_of(before) else None


def read(
    folder: StateDirectory, *, guarded: Mapping[str, bytes] = {}, options: Mapping[IPNetwork, tuple[str, ...]]
) -> dict[IPNetwork, Route]:
    """Load the routes that were added with `weavemesh route add`, and merge in the routes given with `--route`.

    Raises UserError if the state file cannot be read, or if a network given with `--route` overlaps a different network
    that was added with the command.
    """
    stored = read_file(folder, file=state_files.ROUTES, guarded=guarded)
    # The operator has not removed an option that was lost with its file.
    if folder.lost(state_files.INVITED_OPTIONS):
        for route in stored.values():
            route.is_option = False
    routes = {network: route for network, route in stored.items() if not route.is_option and network not in options}
    for network, names in options.items():
        if added := next((other for other in routes if overlap(network, other)), None):
            raise UserError(
                f"--route {network} overlaps the route to {added}, which was added on this host",
                remedy=f"start without that option, and run `weavemesh route remove {added}`",
            )
        route = routes[network] = stored.get(network) or Route(gateways={})
        route.gateways, route.is_option = {name: route.gateways.get(name) for name in names}, True
    return routes


def read_file(folder: StateDirectory, *, file: StateFile, guarded: Mapping[str, bytes] = {}) -> dict[IPNetwork, Route]:
    """Load all routes from a state file. Raises UserError if it exists but cannot be read or decoded.

    `guarded` has the guard's copies of these files. Their routes stay if a file was lost, or restored from a backup.
    """
    kept = _decode(guarded.get(file.name), folder=folder, file=file)
    stored = _decode(folder.read(file), folder=folder, file=file)
    return non_overlapping(stored, kept) | kept


def non_overlapping(routes: Mapping[IPNetwork, Route], others: Mapping[IPNetwork, Route]) -> dict[IPNetwork, Route]:
    """Return the entries of `routes` whose networks do not overlap any network in `others`."""
    return {network: route for network, route in routes.items() if not any(overlap(network, other) for other in others)}


def _decode(content: bytes | None, *, folder: StateDirectory, file: StateFile) -> dict[IPNetwork, Route]:
    if not content:
        return {}
    with file.refusing_newer_format(folder.path):
        return {ip_network(text): route for text, route in file.decode(content, dict[str, Route]).items()}


def add_missing(folder: StateDirectory, routes: Mapping[IPNetwork, tuple[str, ...]]) -> None:
    """Store `routes` as locally added routes, skipping any that overlap an existing one.

    The agent must not be running. Raises UserError if the state file cannot be read or written.
    """
    stored = read_file(folder, file=state_files.ROUTES)
    stored = {network: route for network, route in stored.items() if not route.is_option}
    for network, names in routes.items():
        if not any(overlap(network, other) for other in stored):
            stored[network] = Route(gateways=dict.fromkeys(names))
    folder.write(state_files.ROUTES, encode(stored, file=state_files.ROUTES))


class RouteFile:
    """Keeps a set of routes in a state file, and writes the file automatically shortly after each change."""

    def __init__(self, folder: StateDirectory, *, file: StateFile) -> None:
        self._file = file
        self.content = folder.read(file) or encode({}, file=file)
        self.autosave = Autosave(lambda: self.content, partial(folder.write, file))
        self.autosave.mark_loaded()

    def update(self, routes: Mapping[IPNetwork, Route]) -> None:
        if (content := encode(routes, file=self._file)) != self.content:
            self.content = content
            self.autosave.changed()


def encode(routes: Mapping[IPNetwork, Route], *, file: StateFile) -> bytes:
    """Serialize the routes for a state file."""
    return file.encode({str(network): route for network, route in routes.items()})
