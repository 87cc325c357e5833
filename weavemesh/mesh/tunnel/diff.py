"""Computes the actions that bring the kernel into the desired state. `mesh.tunnel.apply` performs them.

The device is never deleted just to reconfigure it, and all additions come before any removal. The following order
ensures that no packet leaves unencrypted and that no packet with a working path is lost:

1. Add `unreachable` routes before the device exists, so that packets for pods never leave through another interface.
2. Create the device, set its key, port, MTU and addresses, and bring it up.
3. Add new peers and update existing peers. An allowed IP that moves between peers is only set on its new peer. This
   atomically removes it from the old peer, because WireGuard assigns each prefix to only one peer.
4. Add routes into the device, and then the `unreachable` routes for destinations that it carries already. In another
   table, such a route alone would hide the working one.
5. Replace the device's private key if it has changed, now that all peers have the matching preshared keys.
6. Remove obsolete routes, allowed IPs, peers and addresses.

As long as a tunnel works, the endpoint that WireGuard has learned is kept. WireGuard follows a peer through NATs on its
own, and overwriting the endpoint with the planned value would break the tunnel.

A peer that rotates its key (`weavemesh.credentials.key_rotation`) is a new peer to WireGuard, and inherits the allowed
IPs and learned endpoint of the old entry. This host starts the handshake, because the peer cannot send until then.
"""

from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.types import KEY_BYTES, IPInterface, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.wireguard.device import ObservedPeer, SetPeer
from weavemesh.mesh.tunnel.state import DesiredState, ObservedState, Route, WireGuardPeer

T = TypeVar("T")

HANDSHAKE_LIVE_S = 180.0
"""How long a WireGuard session remains usable after its handshake (Reject-After-Time in the WireGuard paper, §6.1)."""

NO_PRESHARED_KEY = PresharedKey(bytes(KEY_BYTES))
"""The all-zero key, which removes a peer's preshared key in WireGuard's configuration protocol."""


class CreateDevice(Struct, frozen=True):
    """Create the tunnel device, first deleting any unusable tunnel device of the same name."""

    interface: str


class ConfigureDevice(Struct, frozen=True):
    """Set the device's private key and listen port. A field that is None is left unchanged."""

    private_key: PrivateKey | None
    listen_port: int | None


class SetMtu(Struct, frozen=True):
    """Set the device's MTU."""

    mtu: int
    """Maximum size in bytes of a packet inside the tunnel."""


class BringUp(Struct, frozen=True):
    """Bring the device up."""


class AddAddress(Struct, frozen=True):
    """Add an address to the device, without duplicate address detection."""

    address: IPInterface


class RemoveAddress(Struct, frozen=True):
    """Remove an address from the device."""

    address: IPInterface


class DiscardAllowedIps(Struct, frozen=True):
    """Remove allowed IPs from peers that remain configured.

    WireGuard has no request for this before Linux 6.15, and replacing a peer's whole list would briefly leave it with
    no allowed IPs. The prefixes are therefore moved to a dummy peer (`DISCARD_KEY`), which is then removed.
    """

    allowed_ips: tuple[IPNetwork, ...]


class RemovePeer(Struct, frozen=True):
    """Remove a peer from the device, which closes its tunnel."""

    public_key: PublicKey


class AddRoute(Struct, frozen=True):
    """Add a route. This fails if another program has already installed the same route."""

    route: Route


class ReplaceRoute(Struct, frozen=True):
    """Atomically replace a route owned by weavemesh, to change its source address or MTU."""

    route: Route


class RemoveRoute(Struct, frozen=True):
    """Remove a route owned by weavemesh."""

    route: Route


Action = (
    CreateDevice
    | ConfigureDevice
    | SetMtu
    | BringUp
    | AddAddress
    | RemoveAddress
    | SetPeer
    | DiscardAllowedIps
    | RemovePeer
    | AddRoute
    | ReplaceRoute
    | RemoveRoute
)


def diff(desired: DesiredState, observed: ObservedState, *, now: float) -> tuple[Action, ...]:
    """Return the ordered actions that turn `observed` into `desired`, or an empty tuple if they already match.

    `now` is Unix time in seconds, like the observed handshake times. If there is no device, pass the result of
    `absent()` as `observed`.
    """
    added, removed = _route_changes(desired.routes, observed.routes)
    peers, discarded = _peer_changes(desired.peers, observed.peers, now)
    device, key = _device_changes(desired, observed)
    carried = {route.destination for route in observed.routes if route.kind == "device"}
    unreachable = [action for action in added if action.route.kind == "unreachable"]
    return (
        *(action for action in unreachable if action.route.destination not in carried),
        *device,
        *peers,
        *(action for action in added if action.route.kind == "device"),
        *(action for action in unreachable if action.route.destination in carried),
        *key,
        *removed,
        *discarded,
        *(RemoveAddress(address) for address in observed.addresses if address not in desired.addresses),
    )


def incremental_diff(applied: DesiredState, desired: DesiredState) -> tuple[Action, ...] | None:
    """Return the actions that turn the applied plan into the next, or None if the kernel's state must be read first.

    Peers that are the same object in both plans are not compared, so the cost depends on the size of the change rather
    than the size of the mesh. The kernel's state must be read in two cases:

    - Something other than peers and routes changes.
    - A proven peer is removed or its endpoint changes. WireGuard may have learned a better endpoint than the planned
      one.

    A change to an unproven peer's endpoint produces no action. The path finder sets that endpoint later, or it is set
    after the next read.
    """
    old_peers, new_peers = _without_common_ends(applied.peers, desired.peers)
    before = {peer.public_key: peer for peer in old_peers}
    changed = [peer for peer in new_peers if before.get(peer.public_key) is not peer]
    after = {peer.public_key: peer for peer in new_peers}
    present = [peer for peer in old_peers if after.get(peer.public_key) is not peer]
    for peer in present:
        if not peer.is_unproven and (peer.public_key not in after or after[peer.public_key].endpoint != peer.endpoint):
            return None
    if replace(applied, peers=(), routes=()) != replace(desired, peers=(), routes=()):
        return None
    old_routes, new_routes = _without_common_ends(applied.routes, desired.routes)
    routes = set(old_routes) ^ set(new_routes)
    observed = ObservedState(
        interface=applied.interface,
        up=True,
        mtu=applied.mtu,
        private_key=applied.private_key,
        listen_port=applied.listen_port,
        addresses=applied.addresses,
        peers=tuple(
            ObservedPeer(
                peer.public_key,
                peer.preshared_key,
                after.get(peer.public_key, peer).endpoint,
                peer.allowed_ips,
                None,
                0,
                0,
            )
            for peer in present
        ),
        routes=tuple(route for route in old_routes if route in routes),
    )
    changes = replace(desired, peers=tuple(changed), routes=tuple(route for route in new_routes if route in routes))
    return diff(changes, observed, now=0.0)


def _without_common_ends(first: tuple[T, ...], second: tuple[T, ...]) -> tuple[tuple[T, ...], tuple[T, ...]]:
    """Return both tuples with their common prefix and suffix removed, comparing items by identity."""
    length = min(len(first), len(second))
    start = end = 0
    while start < length and first[start] is second[start]:
        start += 1
    while end < length - start and first[-1 - end] is second[-1 - end]:
        end += 1
    return first[start : len(first) - end], second[start : len(second) - end]


def absent(interface: str, routes: tuple[Route, ...]) -> ObservedState:
    """Return the observed state of a missing device, which has an MTU of 0 and only the given leftover routes."""
    return ObservedState(
        interface=interface,
        up=False,
        mtu=0,
        private_key=None,
        listen_port=0,
        addresses=(),
        peers=(),
        routes=routes,
    )


def _device_changes(desired: DesiredState, observed: ObservedState) -> tuple[list[Action], list[Action]]:
    """Return two lists of actions for the tunnel device: those to perform before its peers are updated, and after.

    The second list only replaces the device's private key, which must wait until all peers have the matching preshared
    keys.
    """
    changes: list[Action] = [CreateDevice(desired.interface)] if observed.mtu == 0 else []
    key = None if desired.private_key == observed.private_key else desired.private_key
    port = None if desired.listen_port == observed.listen_port else desired.listen_port
    key_change: list[Action] = []
    if key is not None and observed.private_key is not None:
        key_change.append(ConfigureDevice(key, None))
        key = None
    if key is not None or port is not None:
        changes.append(ConfigureDevice(key, port))
    if desired.mtu != observed.mtu:
        changes.append(SetMtu(desired.mtu))
    changes += [AddAddress(address) for address in desired.addresses if address not in observed.addresses]
    if not observed.up:
        changes.append(BringUp())
    return changes, key_change


def _peer_changes(
    desired: tuple[WireGuardPeer, ...], observed: tuple[ObservedPeer, ...], now: float
) -> tuple[list[Action], list[Action]]:
    seen = {peer.public_key: peer for peer in observed}
    kept = {peer.public_key for peer in desired}
    wanted: dict[IPNetwork, PublicKey] = {}
    for peer in desired:
        for network in peer.allowed_ips:
            wanted.setdefault(network, peer.public_key)
    leaving = {
        frozenset(peer.allowed_ips): peer for peer in observed if peer.public_key not in kept and peer.allowed_ips
    }
    changes: list[Action] = []
    for peer in desired:
        own = tuple(network for network in peer.allowed_ips if wanted[network] == peer.public_key)
        present = seen.get(peer.public_key)
        if present is None:
            changes.append(_new_peer(peer, own, leaving.get(frozenset(own)), now))
        elif change := _peer_change(peer, own, present, now):
            changes.append(change)
    superfluous = tuple(
        network for peer in observed if peer.public_key in kept for network in peer.allowed_ips if network not in wanted
    )
    removals: list[Action] = [DiscardAllowedIps(superfluous)] if superfluous else []
    removals += [RemovePeer(peer.public_key) for peer in observed if peer.public_key not in kept]
    return changes, removals


def _new_peer(
    peer: WireGuardPeer, allowed_ips: tuple[IPNetwork, ...], before: ObservedPeer | None, now: float
) -> SetPeer:
    """Return the action that adds a peer. `before` is the same host's entry under its old key, if there is one."""
    has_new_key = before is not None and _is_live(before, now)
    return SetPeer(
        peer.public_key,
        exists=False,
        preshared_key=peer.preshared_key,
        endpoint=before.endpoint if before is not None and has_new_key else peer.endpoint,
        allowed_ips=allowed_ips,
        handshake=has_new_key,
    )


def _peer_change(
    peer: WireGuardPeer, allowed_ips: tuple[IPNetwork, ...], seen: ObservedPeer, now: float
) -> SetPeer | None:
    preshared_key = None if peer.preshared_key == seen.preshared_key else peer.preshared_key or NO_PRESHARED_KEY
    endpoint = None if peer.endpoint == seen.endpoint or _is_live(seen, now) else peer.endpoint
    held = set(seen.allowed_ips)
    missing = tuple(network for network in allowed_ips if network not in held)
    if preshared_key is None and endpoint is None and not missing:
        return None
    return SetPeer(peer.public_key, exists=True, preshared_key=preshared_key, endpoint=endpoint, allowed_ips=missing)


def _is_live(seen: ObservedPeer, now: float) -> bool:
    """Return whether a peer has a live session.

    A handshake time far in the future does not count, because it means that the clock has been set back.
    """
    if seen.endpoint is None or seen.last_handshake is None:
        return False
    return abs(now - seen.last_handshake) < HANDSHAKE_LIVE_S


def _route_changes(
    desired: tuple[Route, ...], observed: tuple[Route, ...]
) -> tuple[list[AddRoute | ReplaceRoute], list[Action]]:
    held = {route.key: route for route in observed}
    wanted = {route.key for route in desired}
    changes: list[AddRoute | ReplaceRoute] = []
    for route in desired:
        before = held.get(route.key)
        if before is None:
            changes.append(AddRoute(route))
        elif before != route:
            changes.append(ReplaceRoute(route))
    gone = [route for route in observed if route.key not in wanted]
    # Remove the routes into the tunnel device before the `unreachable` routes, which stop packets from leaving
    # unencrypted in the meantime.
    gone.sort(key=lambda route: route.kind)
    return changes, [RemoveRoute(route) for route in gone]
