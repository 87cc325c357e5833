"""The summary that each peer publishes about itself, including its endpoints and WireGuard key.

The summary is a MessagePack map, which `gossip` carries as opaque signed bytes. Unknown fields from later releases are
ignored, but they still reach other peers because the signed bytes are forwarded unchanged.
"""

import ipaddress
from collections.abc import Iterable
from itertools import islice
from typing import Annotated, Final, Self

import msgspec

from gossip import SUMMARY_BYTES_MAX, PeerName, PeerView
from weavemesh.base.types import CLUSTER_NAME, Endpoint
from weavemesh.credentials.identity import WIREGUARD_PROOF_BYTES
from weavemesh.mesh.peers.config_summary import ConfigSummary

ENDPOINTS_MAX: Final = 32
"""Maximum number of endpoints of each kind (configured, local or observed) that a peer publishes. Some hosts have more,
but the first few are enough to find a path.
"""

NODE_CHARACTERS_MAX: Final = 320
"""Maximum length of `Summary.node`, which holds a 36-character UID and a node name of up to 253 characters."""

PLACE_CHARACTERS_MAX: Final = 127
"""Maximum length of a peer's location, "region/zone". Both parts can be Kubernetes label values of up to 63 characters.
"""

RING_ID_BYTES: Final = 16

TCP_PATHS_MAX: Final = 32
"""Maximum number of names in a peer's published list of the peers that it reaches over TCP. If a name does not fit, the
peer at the other end can still publish the path.
"""

Nickname = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
ShortText = Annotated[str, msgspec.Meta(max_length=64)]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class SummaryInvalid(ValueError):
    """Raised if the data that a peer publishes about itself (`Summary`) is not valid MessagePack, lacks a required
    field, or has a value out of range.
    """


class RingMembership(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the ring from which a peer obtained its address."""

    ring_id: Annotated[bytes, msgspec.Meta(min_length=RING_ID_BYTES, max_length=RING_ID_BYTES)]
    range: ShortText
    """The ring's address range in CIDR notation."""
    is_unused: bool
    """True if the ring has no other peer and no address is assigned to a container. Such a ring can be abandoned in
    favour of another.
    """


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """The information that a peer publishes about itself."""

    nickname: Nickname
    """The peer's human-readable name, normally its host name."""
    version: ShortText
    """The weavemesh release that the peer runs."""
    wireguard_proof: Annotated[bytes, msgspec.Meta(min_length=WIREGUARD_PROOF_BYTES, max_length=WIREGUARD_PROOF_BYTES)]
    """The peer's WireGuard key with proof that it belongs to the peer. `wireguard_key_of` verifies and extracts it."""
    port: Port
    """The peer's TCP port for control links, which is also the UDP port of its WireGuard device."""
    advertised: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=ENDPOINTS_MAX)]
    """Endpoints configured by the peer's operator, best first, such as `192.0.2.1:6783` or `[2001:db8::1]:6783`."""
    endpoints: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=ENDPOINTS_MAX)]
    """Endpoints on the peer's own interfaces. Those that other hosts are most likely to reach come first."""
    overlay_ipv4: ShortText | None
    """The peer's mesh address, or None if it has no address yet."""
    ipv6_range: ShortText | None = None
    """The /96 that the operator chose for the pods' IPv6 addresses. Empty if none was chosen, and None until the peer
    has an address.
    """
    datapath: ShortText
    """The peer's WireGuard implementation: `kernel` or `userspace (wireguard-go)`."""
    mtu: Annotated[int, msgspec.Meta(ge=0, le=65535)]
    """The MTU of the peer's tunnel device in bytes."""
    started_at: Annotated[float, msgspec.Meta(ge=0)]
    """Start time of the peer's agent, in Unix seconds on the peer's own clock."""
    seen_as: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=ENDPOINTS_MAX)] = ()
    """The source endpoints that other peers observe on this peer's WireGuard packets."""
    on_vpns: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=ENDPOINTS_MAX)] | None = ()
    """Those of `endpoints` that belong to the tunnels of other software. A stored record may have None."""
    relay_ports: tuple[Port, Port] | None = None
    """The first and last UDP port of the peer's relay, or None if the peer is not a relay."""

    node: Annotated[str, msgspec.Meta(max_length=NODE_CHARACTERS_MAX)] | None = None
    """The peer's Kubernetes cluster and node as `uid/name`, or None outside Kubernetes."""

    ring: RingMembership | None = None
    """Identifies the mesh from whose ring the peer got its address. None until the peer has an address."""

    place: Annotated[str, msgspec.Meta(max_length=PLACE_CHARACTERS_MAX, pattern=r"^[A-Za-z0-9_./-]+$")] | None = None
    """The peer's cloud region and zone as `region/zone`, or None if they are unknown."""

    moved_at: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """Unix time at which the peer last found that its state directory had been moved to another machine. It is 0 if
    that has never happened, and None if unknown.
    """

    config: ConfigSummary | None = None
    """The peer's admin key and mesh file revision. None until its agent has read them."""

    cluster: ShortText | None = None
    """The name of the peer's Kubernetes cluster. None if the cluster is unnamed."""

    tcp_paths: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=TCP_PATHS_MAX)] | None = ()
    """Names of the peers that this peer reaches over TCP. A stored record may have None."""

    expects_tcp: bool = False
    """True if the peer runs with `--expect-tcp`, so that its tunnels can fall back to TCP without being reported as a
    problem.
    """

    @classmethod
    def decode(cls, content: bytes) -> Self:
        """Parse and validate the data that a peer of any release has published about itself.

        Raises SummaryInvalid if it is malformed.
        """
        if len(content) > SUMMARY_BYTES_MAX:
            raise SummaryInvalid(f"it has {len(content)} bytes, more than {SUMMARY_BYTES_MAX}")
        try:
            summary = msgspec.msgpack.decode(content, type=cls)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise SummaryInvalid(str(error)) from error
        for field in ("nickname", "version", "datapath", "node"):
            # These fields are printed to terminals, so they must not contain escape sequences.
            if not (getattr(summary, field) or "").isprintable():
                raise SummaryInvalid(f"{field} contains control characters")
        if " " in summary.nickname:
            # Genuine nicknames never contain spaces. Allowing them would let a malicious peer inject misleading
            # instructions into status output.
            raise SummaryInvalid("the nickname contains a space")
        if summary.cluster is not None and not CLUSTER_NAME.fullmatch(summary.cluster):
            raise SummaryInvalid("the name of the cluster is not a DNS label")
        try:
            summary.advertised_endpoints()
            summary.own_endpoints()
            summary.seen_endpoints()
            summary.vpn_endpoints()
            if summary.overlay_ipv4 is not None:
                ipaddress.IPv4Address(summary.overlay_ipv4)
            if summary.ipv6_range and ipaddress.IPv6Network(summary.ipv6_range).network_address.scope_id:
                raise ValueError("the IPv6 range has a zone")
        except ValueError as error:
            raise SummaryInvalid(str(error)) from error
        return summary

    def encode(self) -> bytes:
        """Serialize the summary as a MessagePack map keyed by field name."""
        return msgspec.msgpack.encode(self)

    def advertised_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the parsed endpoints that the peer's operator has configured."""
        return tuple(Endpoint.parse(text) for text in self.advertised)

    def own_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the parsed endpoints on the peer's own interfaces."""
        return tuple(Endpoint.parse(text) for text in self.endpoints)

    def seen_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the parsed endpoints at which other peers see this peer."""
        return tuple(Endpoint.parse(text) for text in self.seen_as)

    def vpn_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the parsed endpoints that belong to the tunnels of other software."""
        return tuple(Endpoint.parse(text) for text in self.on_vpns or ())

    def public_endpoints(self) -> tuple[Endpoint, ...]:
        """Return the endpoints at which a host outside the mesh may be able to reach the peer, most likely first."""
        addresses = [endpoint.address for endpoint in (*self.seen_endpoints(), *self.own_endpoints())]
        addresses.sort(key=lambda address: (not address.is_global, address.version))
        derived = (Endpoint(address, self.port) for address in addresses)
        return tuple(dict.fromkeys((*self.advertised_endpoints(), *derived)))

    def is_behind_nat(self) -> bool:
        """Return whether other hosts see the peer at an address that is not on any of its interfaces."""
        return not {seen.address for seen in self.seen_endpoints()} <= {own.address for own in self.own_endpoints()}

    def relaying(self) -> range:
        """Return the peer's relay ports as a range, which is empty if the peer is not a relay."""
        return range(0) if self.relay_ports is None else range(self.relay_ports[0], self.relay_ports[1] + 1)


def endpoint_texts(endpoints: Iterable[Endpoint]) -> tuple[str, ...]:
    """Format endpoints as strings for this host to publish in its record, keeping at most ENDPOINTS_MAX of them."""
    return tuple(endpoint.text() for endpoint in islice(endpoints, ENDPOINTS_MAX))


_decoded: dict[PeerName, tuple[bytes, Summary | None]] = {}
"""Maps each peer to the bytes that it last published about itself and their decoded form, which is None if they are
invalid. The cache exists because every tunnel update and status report needs this data for all peers.
"""


def summary_of(view: PeerView) -> Summary | None:
    """Return a peer's decoded summary, or None if it has not published a valid summary."""
    if view.summary is None:
        return None
    encoded, summary = _decoded.get(view.name, (None, None))
    if encoded != view.summary:
        summary = summary_in(view.summary)
    _decoded[view.name] = view.summary, summary
    return summary


def forget_summary(peer: PeerName) -> None:
    """Remove a peer's decoded `Summary` from the cache, once the mesh has forgotten the peer."""
    _decoded.pop(peer, None)


def summary_in(encoded: bytes) -> Summary | None:
    """Decode the data that a peer has published about itself, or return None if it is invalid."""
    try:
        return Summary.decode(encoded)
    except SummaryInvalid:
        return None
