"""Encodes requests and decodes responses of WireGuard's userspace configuration protocol (UAPI).

The protocol is specified at https://www.wireguard.com/xplatform/. This module does no I/O; `userspace.py` owns the
socket.
"""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct, field

from weavemesh.base.types import KEY_BYTES, Endpoint, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.wireguard.device import DISCARD_KEY, DeviceState, ObservedPeer, SetPeer

GET: Final = "get=1\n\n"
"""The request that reads the complete state of the device."""

_NANOSECONDS: Final = 1e9
_CACHE_SIZE: Final = 8192
"""Size of the caches of parsed endpoints and networks, which recur in every response and dominate decoding time."""


class UapiViolation(Exception):
    """A response does not conform to WireGuard's configuration protocol."""

    def __init__(self, line: str) -> None:
        super().__init__("an answer that is not in WireGuard's configuration protocol")
        self.line = line
        """Description of the offending line. It omits any value that could be a key."""


def encode_device(*, private_key: PrivateKey | None, listen_port: int | None) -> str:
    """Return a request that sets the private key and the listen port. None leaves a setting unchanged."""
    lines = ["set=1"]
    if private_key is not None:
        lines.append(f"private_key={bytes(private_key).hex()}")
    if listen_port is not None:
        lines.append(f"listen_port={listen_port}")
    return _request(lines)


def encode_peers(changes: Iterable[SetPeer]) -> str:
    """Return a request that adds or updates peers in the given order."""
    return _request(["set=1", *(line for change in changes for line in _peer_lines(change))])


def encode_renewal(peer: SetPeer) -> str:
    """Return a request that removes a peer and adds it again."""
    return _request(["set=1", f"public_key={bytes(peer.public_key).hex()}", "remove=true", *_peer_lines(peer)])


def _peer_lines(change: SetPeer) -> list[str]:
    lines = [f"public_key={bytes(change.public_key).hex()}"]
    if change.exists:
        lines.append("update_only=true")
    if change.preshared_key is not None:
        lines.append(f"preshared_key={bytes(change.preshared_key).hex()}")
    if change.endpoint is not None:
        lines.append(f"endpoint={change.endpoint.text()}")
    lines += _allowed(change.allowed_ips)
    if change.handshake:
        # Enabling persistent keepalives sends one immediately, which triggers a handshake. Disable them again
        # afterwards.
        for seconds in (1, 0):
            lines += [f"public_key={bytes(change.public_key).hex()}", "update_only=true"]
            lines += [f"persistent_keepalive_interval={seconds}"]
    return lines


def encode_discard(allowed_ips: tuple[IPNetwork, ...]) -> str:
    """Return a request that removes allowed IPs by moving them to a dummy peer and then removing that peer."""
    key = bytes(DISCARD_KEY).hex()
    return _request(["set=1", f"public_key={key}", *_allowed(allowed_ips), f"public_key={key}", "remove=true"])


def encode_removal(public_key: PublicKey) -> str:
    """Return a request that removes a peer."""
    return _request(["set=1", f"public_key={bytes(public_key).hex()}", "remove=true"])


def decode_errno(text: str) -> int:
    """Return the errno of a response, which is 0 on success. Raises UapiViolation if the response has none."""
    # The errno is always on the last line of a response.
    key, _, value = text.rstrip("\n").rpartition("\n")[2].partition("=")
    if key != "errno":
        raise UapiViolation("errno is missing")
    # wireguard-go reports a negative errno, whereas other implementations report a positive errno.
    return _integer(key, value.removeprefix("-"))


class StateReader:
    """Decodes responses to GET, reusing the decoded peers whose lines are unchanged since the previous response."""

    def __init__(self) -> None:
        self._peers: dict[str, ObservedPeer] = {}
        """Maps each peer's lines in wireguard-go's previous response to the decoded peer, to avoid decoding them again.
        """

    def read(self, text: str) -> DeviceState:
        """Decode the device state, ignoring unknown keys. Raises UapiViolation if the response is malformed."""
        private_key: PrivateKey | None = None
        listen_port = 0
        device_section, *peer_sections = f"\n{text}".split("\npublic_key=")
        for key, value in _pairs(device_section):
            if key == "private_key":
                raw = _key(key, value)
                private_key = PrivateKey(raw) if any(raw) else None
            elif key == "listen_port":
                listen_port = _integer(key, value)
        before, self._peers = self._peers, {}
        for lines in peer_sections:
            self._peers[lines] = before.get(lines) or _decode_peer(lines)
        return DeviceState(private_key, listen_port, tuple(self._peers[lines] for lines in peer_sections))


def _decode_peer(lines: str) -> ObservedPeer:
    public_key, _, rest = lines.partition("\n")
    peer = _Peer(PublicKey(_key("public_key", public_key)))
    for key, value in _pairs(rest):
        _decode_pair(peer, key, value)
    return peer.observed()


class _Peer(Struct):
    public_key: PublicKey
    preshared_key: PresharedKey | None = None
    endpoint: Endpoint | None = None
    allowed_ips: list[IPNetwork] = field(default_factory=list)
    handshake_s: int = 0
    handshake_ns: int = 0
    rx_bytes: int = 0
    tx_bytes: int = 0

    def observed(self) -> ObservedPeer:
        handshake = self.handshake_s + self.handshake_ns / _NANOSECONDS if self.handshake_s else None
        return ObservedPeer(
            public_key=self.public_key,
            preshared_key=self.preshared_key,
            endpoint=self.endpoint,
            allowed_ips=tuple(self.allowed_ips),
            last_handshake=handshake,
            rx_bytes=self.rx_bytes,
            tx_bytes=self.tx_bytes,
        )


def _decode_pair(peer: _Peer, key: str, value: str) -> None:
    match key:
        case "preshared_key":
            raw = _key(key, value)
            peer.preshared_key = PresharedKey(raw) if any(raw) else None
        case "endpoint":
            peer.endpoint = _endpoint(value)
        case "allowed_ip":
            peer.allowed_ips.append(_network(value))
        case "last_handshake_time_sec":
            peer.handshake_s = _integer(key, value)
        case "last_handshake_time_nsec":
            peer.handshake_ns = _integer(key, value)
        case "rx_bytes":
            peer.rx_bytes = _integer(key, value)
        case "tx_bytes":
            peer.tx_bytes = _integer(key, value)
        case _:
            pass


def _pairs(text: str) -> Iterable[tuple[str, str]]:
    for line in text.split("\n"):
        if not line:
            continue
        key, equals, value = line.partition("=")
        if not equals:
            raise UapiViolation("a line without =")
        yield key, value


def _allowed(networks: tuple[IPNetwork, ...]) -> list[str]:
    return [f"allowed_ip={network}" for network in networks]


def _request(lines: list[str]) -> str:
    return "\n".join(lines) + "\n\n"


def _key(name: str, value: str) -> bytes:
    try:
        raw = bytes.fromhex(value)
    except ValueError as error:
        raise UapiViolation(f"{name} is not hexadecimal") from error
    if len(raw) != KEY_BYTES:
        raise UapiViolation(f"{name} is not {KEY_BYTES} bytes long")
    return raw


def _integer(name: str, value: str) -> int:
    # Limit the length, because all valid numbers fit in 64 bits and int() is slow on very long input.
    if not value.isascii() or not value.isdigit() or len(value) > 20:
        raise UapiViolation(f"{name} is not a number")
    return int(value)


@lru_cache(maxsize=_CACHE_SIZE)
def _network(value: str) -> IPNetwork:
    try:
        return ip_network(value, strict=False)
    except ValueError as error:
        raise UapiViolation(f"allowed_ip={value}") from error


@lru_cache(maxsize=_CACHE_SIZE)
def _endpoint(value: str) -> Endpoint:
    host, colon, port = value.rpartition(":")
    try:
        address = ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError as error:
        raise UapiViolation(f"endpoint={value}") from error
    number = _integer("endpoint", port)
    if not colon or number > 0xFFFF:
        raise UapiViolation(f"endpoint={value}")
    return Endpoint(address, number)
