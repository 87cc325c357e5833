"""A kernel in memory: the `Tunnel` for tests without root.

It performs the same actions in the same order as `weavemesh.tunnel.apply.Kernel`, but on a value in memory. It models
no packets and no timing.
"""

from collections.abc import Callable
from typing import Literal, assert_never

from msgspec.structs import replace

from weavemesh.base.types import Endpoint, IPAddress, IPNetwork, PublicKey, overlap
from weavemesh.linux.codes import TUNNEL_DEVICE_FAILED
from weavemesh.linux.wireguard.device import ObservedPeer, SetPeer
from weavemesh.tunnel import diff
from weavemesh.tunnel.describe import describe
from weavemesh.tunnel.interface import ApplyReport
from weavemesh.tunnel.state import DesiredState, ObservedState, render

_NEW_DEVICE_MTU = 1420


class FakeKernel:
    """The tunnel device and the routes of one host, in memory."""

    datapath: Literal["fake"] = "fake"

    def __init__(self, *, interface: str, clock: Callable[[], float], underlay_mtu: int = 1500) -> None:
        self._state = diff.absent(interface, ())
        self._clock = clock
        self._underlay_mtu = underlay_mtu
        self.foreign_routes: dict[IPNetwork, str] = {}
        """Routes of other programs, and their interface."""
        self.addresses: tuple[IPAddress, ...] = ()
        """The result of `host_addresses`."""
        self.refusals: dict[type[diff.Action], str] = {}
        """Actions that this kernel refuses, with the reason."""

    def render(self) -> str:
        """The device and the routes as text."""
        return render(self._state)

    def shake_hands(self, public_key: PublicKey, endpoint: Endpoint) -> None:
        """A peer completes a handshake from this endpoint now. KeyError for an unknown peer."""
        peer = {peer.public_key: peer for peer in self._state.peers}[public_key]
        self._put(replace(peer, endpoint=endpoint, last_handshake=self._clock()))

    def lose_device(self) -> None:
        """Another program deletes the device, or its process ends. Its routes are deleted, too."""
        routes = tuple(route for route in self._state.routes if route.kind != "device")
        self._state = diff.absent(self._state.interface, routes)

    async def apply(self, desired: DesiredState) -> ApplyReport:
        """See Tunnel."""
        done: list[diff.Action] = []
        problems = []
        for action in diff.diff(desired, self._state, now=self._clock()):
            reason = self.refusals.get(type(action))
            if reason is None:
                self._perform(action)
                done.append(action)
                continue
            problems.append(TUNNEL_DEVICE_FAILED(f"{describe(action)} failed: {reason}", remedy="wait"))
            if isinstance(action, diff.CreateDevice | diff.ConfigureDevice | diff.BringUp):
                break
        return ApplyReport(tuple(done), (), tuple(problems))

    def invalidate(self) -> None:
        """See Tunnel. This one always reads its state."""

    async def observe(self, *, with_routes: bool = True) -> ObservedState | None:  # noqa: ARG002
        """See Tunnel."""
        return self._state if self._state.mtu else None

    async def routes_overlapping(self, network: IPNetwork) -> tuple[str, ...]:
        """See Tunnel."""
        return tuple(
            f"{destination} dev {name}"
            for destination, name in self.foreign_routes.items()
            if overlap(destination, network)
        )

    async def host_addresses(self) -> tuple[IPAddress, ...]:
        """See Tunnel."""
        return self.addresses

    async def underlay_mtu(self) -> int:
        """See Tunnel."""
        return self._underlay_mtu

    async def close(self) -> None:
        """See Tunnel."""

    def _perform(self, action: diff.Action) -> None:
        state = self._state
        match action:
            case diff.CreateDevice():
                self._state = replace(state, mtu=_NEW_DEVICE_MTU)
            case diff.ConfigureDevice() | diff.SetMtu() | diff.BringUp() | diff.AddAddress() | diff.RemoveAddress():
                self._perform_on_device(action)
            case SetPeer() | diff.DiscardAllowedIps() | diff.RemovePeer():
                self._perform_on_peers(action)
            case diff.AddRoute(route=route):
                self._state = replace(state, routes=(*state.routes, route))
            case diff.ReplaceRoute(route=new):
                routes = (
                    new if (route.destination, route.kind) == (new.destination, new.kind) else route
                    for route in state.routes
                )
                self._state = replace(state, routes=tuple(routes))
            case diff.RemoveRoute(route=gone):
                self._state = replace(state, routes=tuple(route for route in state.routes if route != gone))
            case _:
                assert_never(action)

    def _perform_on_device(
        self, action: diff.ConfigureDevice | diff.SetMtu | diff.BringUp | diff.AddAddress | diff.RemoveAddress
    ) -> None:
        state = self._state
        match action:
            case diff.ConfigureDevice(private_key=private_key, listen_port=listen_port):
                self._state = replace(
                    state,
                    private_key=private_key or state.private_key,
                    listen_port=state.listen_port if listen_port is None else listen_port,
                )
            case diff.SetMtu(mtu=mtu):
                self._state = replace(state, mtu=mtu)
            case diff.BringUp():
                self._state = replace(state, up=True)
            case diff.AddAddress(address=address):
                self._state = replace(state, addresses=(*state.addresses, address))
            case diff.RemoveAddress(address=address):
                self._state = replace(state, addresses=tuple(have for have in state.addresses if have != address))
            case _:
                assert_never(action)

    def _perform_on_peers(self, action: SetPeer | diff.DiscardAllowedIps | diff.RemovePeer) -> None:
        match action:
            case SetPeer(public_key=key, allowed_ips=allowed_ips):
                self._take(allowed_ips)
                before = {peer.public_key: peer for peer in self._state.peers}.get(
                    key, ObservedPeer(key, None, None, (), None, 0, 0)
                )
                secret = action.preshared_key or before.preshared_key
                self._put(
                    replace(
                        before,
                        preshared_key=None if secret == diff.NO_PRESHARED_KEY else secret,
                        endpoint=action.endpoint or before.endpoint,
                        allowed_ips=(*before.allowed_ips, *allowed_ips),
                    )
                )
            case diff.DiscardAllowedIps(allowed_ips=allowed_ips):
                self._take(allowed_ips)
            case diff.RemovePeer(public_key=key):
                peers = tuple(peer for peer in self._state.peers if peer.public_key != key)
                self._state = replace(self._state, peers=peers)
            case _:
                assert_never(action)

    def _take(self, networks: tuple[IPNetwork, ...]) -> None:
        """Each allowed IP belongs to one peer: WireGuard removes it from the old one."""
        peers = (
            replace(peer, allowed_ips=tuple(have for have in peer.allowed_ips if have not in networks))
            for peer in self._state.peers
        )
        self._state = replace(self._state, peers=tuple(peers))

    def _put(self, peer: ObservedPeer) -> None:
        others = tuple(have for have in self._state.peers if have.public_key != peer.public_key)
        self._state = replace(self._state, peers=(*others, peer))
