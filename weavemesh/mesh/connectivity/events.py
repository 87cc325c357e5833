"""Input events, output events and status views of `path_finder`, and what it exchanges with `tunnel_prober`.

A *connectivity check* is a datagram sent outside the tunnel, between the UDP ports of two WireGuard devices, so it
meets the same NAT mappings and port filters as the tunnel. The response reports the endpoint that the check came from.
A check sent to a relay port also requests an *allocation*, which asks the relay to forward packets between the sender
and the peer named in the check.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress, IPInterface
from weavemesh.mesh.connectivity.candidate import Candidate
from weavemesh.mesh.peers.peer import PathPeer


class TrialStep(IntEnum):
    """How far one end has come in a trial (see `trial_protocol`). Signals carry these values."""

    SCREENING = 1
    SCREENED = 2
    TESTING = 3
    PASSED = 4


class Loss(Struct, frozen=True, order=True):
    """A loss of packets that speaks against a path. A sound path has None in its place."""

    share: float
    """The share of the probes or checks that were lost: above 0, and at most 1."""


TOTAL_LOSS: Final = Loss(1.0)
"""The loss of a *blocked* tunnel, which carries nothing although its path answers checks."""


class RelayDistance(Struct, frozen=True):
    """How far a relay is from one end of a path, or from both ends together."""

    rtt_s: float
    stream_legs: int = 0
    """Number of these ends that reach the relay over a stream."""

    @property
    def uses_stream(self) -> bool:
        return self.stream_legs > 0

    def __add__(self, other: "RelayDistance") -> "RelayDistance":
        return RelayDistance(self.rtt_s + other.rtt_s, self.stream_legs + other.stream_legs)


class SignalMessage(Struct, frozen=True):
    """A message with which two peers coordinate their search for a path to each other.

    It travels over control links, since no path may exist yet.
    """

    endpoints: tuple[Endpoint, ...]
    """The sender's server-reflexive endpoints: the source addresses that other peers see on its packets."""
    relays: tuple[tuple[PeerName, RelayDistance], ...]
    """Relays that the sender reaches directly or over a stream."""
    allocations: tuple[PeerName, ...]
    """Relays at which the sender holds an allocation, starting with the relay in use.

    Of the two peers, the one whose name sorts first chooses the relay. The other peer requests allocations at the
    relays listed here.
    """
    has_no_path: bool
    """True if the sender has no working path to the receiver, which suggests that the reverse path has failed too."""
    wants_reply: bool
    """True if the receiver should reply with its own `SignalMessage`, which lists its endpoints and relays."""
    heavy_loss: Loss | None = None
    """The heavy loss that the sender sees in a tunnel in use, or None."""
    needs_trials: bool = False
    """True if the sender leaves a working path only after a trial."""
    path_label: str | None = None
    """The `Candidate.label` of the sender's path, or of the one that it is testing. Only a sender that needs trials
    and has a path names it.
    """
    step: TrialStep | None = None
    """The sender's step in a trial, or None if it is in none."""


# -- inputs -------------------------------------------------------------------------------------------


class PathPeers(Struct, frozen=True):
    """Tells the `PathFinder` which peers need a path. Any peer that is not listed is forgotten."""

    peers: Mapping[PeerName, PathPeer]


class CheckReceived(Struct, frozen=True):
    """A connectivity check from `peer` arrived from the endpoint `source`."""

    peer: PeerName
    source: Endpoint


class CheckAnswered(Struct, frozen=True):
    """A peer has answered the connectivity check identified by `nonce`."""

    peer: PeerName
    nonce: int
    observed_endpoint: Endpoint
    """The source endpoint of the check, as seen by the responding peer."""
    both_allocated: bool = False
    """True if the responding relay also holds an allocation for the other end of the path."""
    other_uses_relay: bool = False
    """True if the other end is sending its traffic through the responding relay."""
    refused: bool = False
    """True if the responding relay refuses to forward packets for this host."""
    other_uses_stream: bool = False
    """True if the other end reaches the responding relay over a stream."""


class SignalReceived(Struct, frozen=True):
    """A signaling message has arrived from a peer."""

    peer: PeerName
    signal: SignalMessage


class TunnelAlive(Struct, frozen=True):
    """A peer's agent or kernel has answered through its tunnel."""

    peer: PeerName
    rtt_s: float
    is_first: bool = False
    """True if this is the peer's first response, or its first since the tunnel went silent."""
    heavy_loss: Loss | None = None
    """None unless the tunnel is in use and its loss is heavy."""
    passed_in_a_row: int = 0
    """Number of probes that have passed since the last lost one, or 0 if there is no loss."""


class TunnelSilent(Struct, frozen=True):
    """A tunnel has gone silent. This is reported once, and again whenever it stays silent after a path was found."""

    peer: PeerName
    is_blocked: bool = False
    """True if a path has answered checks for long enough that a handshake should have succeeded."""


class TunnelStalled(Struct, frozen=True):
    """An idle tunnel does not answer, but a lost handshake may explain that. `TunnelSilent` follows much later."""

    peer: PeerName


class TrafficUnanswered(Struct, frozen=True):
    """A tunnel that is not in use has sent something other than probes, and has received nothing in return."""

    peer: PeerName
    is_only_handshake: bool = False
    """True if the packet is waiting for a session. It may then be a probe after all."""


class TunnelTested(Struct, frozen=True):
    """The result of `TestTunnel`."""

    peer: PeerName
    has_passed: bool


class TunnelsInUse(Struct, frozen=True):
    """The complete set of peers whose tunnels carry traffic."""

    peers: frozenset[PeerName]


class StreamChanged(Struct, frozen=True):
    """A stream to a peer has been opened (by either end) or closed."""

    peer: PeerName
    endpoint: Endpoint | None
    """The loopback address and port to which WireGuard must send packets for the stream to carry them to the peer. None
    if the stream was closed.
    """


class StreamUsed(Struct, frozen=True):
    """A peer has used its stream to request an allocation at this host's relay."""

    peer: PeerName


class DeviceEndpoints(Struct, frozen=True):
    """The peer endpoints currently set on the device.

    WireGuard changes a peer's endpoint on its own, to the source of the last packet from that peer.
    """

    endpoints: Mapping[PeerName, Endpoint]


class AddressesChanged(Struct, frozen=True):
    """This host's IP addresses have changed, so any path may have failed."""

    addresses: tuple[IPAddress, ...] = ()
    """The complete list of this host's addresses after the change."""
    on_lans: tuple[IPInterface, ...] = ()
    """Those of them that belong to no VPN, each with its subnet."""

    @property
    def on_vpns(self) -> tuple[IPAddress, ...]:
        lan_addresses = {interface.ip for interface in self.on_lans}
        return tuple(address for address in self.addresses if address not in lan_addresses)


TunnelVerdict = TunnelAlive | TunnelStalled | TunnelSilent | TunnelTested
_TunnelEvent = TunnelVerdict | TrafficUnanswered
PeerEvent = CheckReceived | CheckAnswered | SignalReceived | _TunnelEvent | StreamChanged | StreamUsed

PathInput = PathPeers | PeerEvent | DeviceEndpoints | TunnelsInUse | AddressesChanged

# -- outputs ------------------------------------------------------------------------------------------


class ConnectivityCheck(Struct, frozen=True):
    """Send a connectivity check to `peer` at `endpoint`."""

    peer: PeerName
    endpoint: Endpoint
    nonce: int
    allocate_for: PeerName | None = None
    """In a check sent to a relay, the peer whose traffic the relay should forward. None in an ordinary check."""
    uses_relay: bool = False
    """In a check sent to a relay, True if this host is sending its traffic through that relay."""


class SetEndpoint(Struct, frozen=True):
    """Set a peer's endpoint on the WireGuard device."""

    peer: PeerName
    endpoint: Endpoint
    send_keepalive: bool
    """True if the tunnel starts on this path, and False if the endpoint is only set again or tested.

    A keepalive is then sent at once, so that WireGuard on the peer learns this host's endpoint. If the tunnel has no
    session shortly afterwards, a handshake is forced without waiting for WireGuard to retry. The prober gets `PathSet`,
    so it ends any test and judges the tunnel afresh.
    """
    renew_session: bool = False
    """True to discard the session, and start a handshake at once."""
    is_urgent: bool = False
    """True to force the handshake of a tunnel without a session at once. Its last one has gone the old way."""


class ProbeTunnel(Struct, frozen=True):
    """Probe a tunnel now, because it may have failed or recovered."""

    peer: PeerName


class TestTunnel(Struct, frozen=True):
    """Measure the loss of the path that is on trial, from `warm_up_s` on. `TunnelTested` has the result."""

    peer: PeerName
    loss_max: float
    rtt_s: float
    warm_up_s: float


class SendSignal(Struct, frozen=True):
    """Send a signaling message to a peer over the control links."""

    peer: PeerName
    signal: SignalMessage


class OpenStream(Struct, frozen=True):
    """Dial a stream to a peer. A `StreamChanged` event follows only if the dial succeeds."""

    peer: PeerName


class CloseStream(Struct, frozen=True):
    """Close the stream to a peer."""

    peer: PeerName


class PathsChanged(Struct, frozen=True):
    """At least one path has changed, so this host may need to tell the mesh again which of its paths are not direct."""


class ObservedEndpointsChanged(Struct, frozen=True):
    """The set of endpoints at which other peers see this host (`PathFinder.observed`) has changed."""


_Change = PathsChanged | ObservedEndpointsChanged
PathOutput = (
    ConnectivityCheck | SetEndpoint | SendSignal | OpenStream | CloseStream | ProbeTunnel | TestTunnel | _Change
)

# -- views --------------------------------------------------------------------------------------------


class PathView(Struct, frozen=True):
    """A snapshot of the path to one peer, as shown by `weavemesh status`."""

    path: Candidate | None
    """The path in use, even if it is suspected to have failed. None until a path has been found."""
    since: float | None
    """Monotonic time in seconds at which the path came into use. None until a path has been found."""
    reason: str = ""
    """Explanation of why the path is not direct. Empty for a direct path."""
    direct_loss: float | None = None
    """The `Loss.share` of a direct path that answers checks, as `weavemesh status --json` gives it."""
    is_proven_direct: bool = False
    """True if the path is direct, works, and has answered a check. A probe's response may have come through a relay."""
