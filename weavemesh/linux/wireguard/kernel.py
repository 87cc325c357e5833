"""Configures in-kernel WireGuard through generic netlink (Linux include/uapi/linux/wireguard.h).

A request can contain many peers and takes time proportional to their number, so requests run in worker threads. If one
peer makes a request fail, the caller must retry the peers individually.
"""

import asyncio
import errno
import socket
import struct
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from typing import Final, TypeVar

from msgspec.structs import replace
from pyroute2.netlink import CTRL_CMD_GETFAMILY, GENL_ID_CTRL, NETLINK_GENERIC, ctrlmsg
from pyroute2.netlink.generic import wireguard

from weavemesh.base.types import Endpoint, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.sockets import Message, NetlinkSocket, RawMessage, attributes, raw_attributes, request
from weavemesh.linux.wireguard.device import DISCARD_KEY, DeviceError, DeviceState, ObservedPeer, SetPeer, port_is_taken

T = TypeVar("T")
Attributes = list[tuple[str, object]]

ALLOWED_IPS_MAX: Final = 400
"""Maximum number of allowed IPs per peer entry in a request. This many take at most 16 KiB when encoded."""
PEERS_BYTES_MAX: Final = 32 << 10
"""Size limit for the peers in one request. It is half of netlink's 64 KiB attribute limit, to leave a margin."""
_PEER_BYTES, _ALLOWED_IP_BYTES = 160, 40
"""Upper bounds for the encoded size of a peer and of an allowed IP."""
_GENERIC_HEADER_BYTES = 4
_PUBLIC_KEY, _PRESHARED_KEY, _ENDPOINT, _LAST_HANDSHAKE_TIME, _RX_BYTES, _TX_BYTES, _ALLOWED_IPS = 1, 2, 4, 6, 7, 8, 9
"""Peer attribute types, from the kernel's enum wgpeer_attribute."""


class KernelWireGuard:
    """A `Device` backed by the kernel's WireGuard module, in the event loop's network namespace."""

    datapath = "kernel"
    link_kind = "wireguard"

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._family = 0
        self.requests = 0
        """Number of configuration requests sent to the device."""

    def is_held(self) -> bool:
        """Return False, because an in-kernel device never needs a separate Kubernetes pod to run wireguard-go."""
        return False

    async def is_created_externally(self) -> bool:
        """Return False, because the agent always creates an in-kernel device itself."""
        return False

    async def create(self) -> None:
        """Create the interface. Its name must not be in use."""
        add = rtnetlink.add_link(self._interface, self.link_kind)
        try:
            await rtnetlink.in_thread(lambda netlink: netlink.perform(add))
        except OSError as error:
            raise _device_error(error) from error

    async def is_served(self) -> bool:
        """Return True, because an in-kernel device works without a helper process."""
        return True

    async def read(self) -> DeviceState:
        """Return the device's settings, and its peers with their counters."""
        return await self._in_thread(self._read)

    async def configure(self, *, private_key: PrivateKey | None, listen_port: int | None) -> None:
        """Set the private key and the listen port. None leaves a setting unchanged."""
        settings: Attributes = []
        if private_key is not None:
            settings.append(("WGDEVICE_A_PRIVATE_KEY", private_key.text()))
        if listen_port is not None:
            settings.append(("WGDEVICE_A_LISTEN_PORT", listen_port))
        await self._in_thread(lambda netlink: self._change(netlink, settings))

    async def set_peers(self, changes: Sequence[SetPeer]) -> None:
        """Add or update peers in the given order. After an error, some of the changes may have been applied."""
        await self._send_peers([part for change in changes for part in _encode_peer(change)])

    async def renew_peer(self, peer: SetPeer) -> None:
        """Remove a peer and add it again, which cancels any handshake in progress."""
        await self._send_peers([_peer(peer.public_key, wireguard.WGPEER_F_REMOVE_ME), *_encode_peer(peer)])

    async def discard_allowed_ips(self, allowed_ips: tuple[IPNetwork, ...]) -> None:
        """Remove the given allowed IPs from their peers, by moving them to a dummy peer and then removing that peer."""
        dummy = SetPeer(DISCARD_KEY, exists=False, preshared_key=None, endpoint=None, allowed_ips=allowed_ips)
        await self.set_peers([dummy])
        await self.remove_peer(DISCARD_KEY)

    async def remove_peer(self, public_key: PublicKey) -> None:
        """Remove a peer if it exists."""
        await self._send_peers([_peer(public_key, wireguard.WGPEER_F_REMOVE_ME)])

    async def close(self) -> None:
        """Do nothing, because no socket is kept open between requests."""

    async def _send_peers(self, peers: Sequence[Attributes]) -> None:
        """Send peer changes to the kernel in order, using as few requests as possible."""

        def change(netlink: NetlinkSocket) -> None:
            for batch in _split(peers):
                self._change(netlink, [("WGDEVICE_A_PEERS", [{"attrs": peer} for peer in batch])])

        await self._in_thread(change)

    def _change(self, netlink: NetlinkSocket, settings: Attributes) -> None:
        self.requests += 1
        message = self._message(netlink, wireguard.WG_CMD_SET_DEVICE, settings)
        netlink.perform(request(f"change {self._interface}", message, self._family))

    def _read(self, netlink: NetlinkSocket) -> DeviceState:
        query = self._message(netlink, wireguard.WG_CMD_GET_DEVICE, [])
        return _decode(netlink.dump_raw(request(f"read {self._interface}", query, self._family)))

    def _message(self, netlink: NetlinkSocket, command: int, settings: Attributes) -> Message:
        # Look up the generic netlink family ID once. The kernel assigns it when it loads the module.
        if not self._family:
            query = ctrlmsg()
            query["cmd"], query["version"] = CTRL_CMD_GETFAMILY, 1
            query["attrs"] = [("CTRL_ATTR_FAMILY_NAME", wireguard.WG_GENL_NAME)]
            response = netlink.ask(request("look up WireGuard", query, GENL_ID_CTRL))
            self._family = attributes(response)["CTRL_ATTR_FAMILY_ID"]
        message = wireguard.wgmsg()
        message["cmd"], message["version"] = command, wireguard.WG_GENL_VERSION
        message["attrs"] = [("WGDEVICE_A_IFNAME", self._interface), *settings]
        return message

    async def _in_thread(self, work: Callable[[NetlinkSocket], T]) -> T:
        def run() -> T:
            with NetlinkSocket(NETLINK_GENERIC) as netlink:
                return work(netlink)

        try:
            return await asyncio.to_thread(run)
        except OSError as error:
            raise _device_error(error) from error


def _device_error(error: OSError) -> DeviceError:
    if error.errno == errno.EADDRINUSE:
        return port_is_taken()
    return DeviceError(error.strerror or "the kernel does not answer")


# -- messages -----------------------------------------------------------------------------------------


def _peer(public_key: PublicKey, flags: int, *settings: tuple[str, object]) -> Attributes:
    return [("WGPEER_A_PUBLIC_KEY", public_key.text()), ("WGPEER_A_FLAGS", flags), *settings]


def _encode_peer(change: SetPeer) -> Iterator[Attributes]:
    """Encode a peer change, split into several entries if it has many allowed IPs."""
    settings: Attributes = []
    if change.preshared_key is not None:
        settings.append(("WGPEER_A_PRESHARED_KEY", change.preshared_key.text()))
    if change.endpoint is not None:
        endpoint = {"addr": str(change.endpoint.address), "port": change.endpoint.port}
        settings.append(("WGPEER_A_ENDPOINT", endpoint))
    flags = wireguard.WGPEER_F_UPDATE_ONLY if change.exists else 0
    for start in range(0, max(1, len(change.allowed_ips)), ALLOWED_IPS_MAX):
        batch = [_allowed_ip(network) for network in change.allowed_ips[start : start + ALLOWED_IPS_MAX]]
        yield _peer(change.public_key, flags, *settings, ("WGPEER_A_ALLOWEDIPS", batch))
        settings, flags = [], wireguard.WGPEER_F_UPDATE_ONLY
    if change.handshake:
        # Enabling persistent keepalives sends one immediately, which triggers a handshake. Disable them again
        # afterwards.
        for seconds in (1, 0):
            yield _peer(
                change.public_key, wireguard.WGPEER_F_UPDATE_ONLY, ("WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL", seconds)
            )


def _allowed_ip(network: IPNetwork) -> dict[str, Attributes]:
    return {
        "attrs": [
            ("WGALLOWEDIP_A_FAMILY", socket.AF_INET if network.version == 4 else socket.AF_INET6),
            ("WGALLOWEDIP_A_IPADDR", network.network_address.packed),
            ("WGALLOWEDIP_A_CIDR_MASK", network.prefixlen),
        ]
    }


def _split(peers: Iterable[Attributes]) -> Iterator[list[Attributes]]:
    """Split encoded peers into batches that each fit in one request."""
    pending: list[Attributes] = []
    size = 0
    for peer in peers:
        allowed_ips = dict(peer).get("WGPEER_A_ALLOWEDIPS", [])
        assert isinstance(allowed_ips, list)
        needed = _PEER_BYTES + _ALLOWED_IP_BYTES * len(allowed_ips)
        if pending and size + needed > PEERS_BYTES_MAX:
            yield pending
            pending, size = [], 0
        pending.append(peer)
        size += needed
    if pending:
        yield pending


def _decode(messages: Iterable[RawMessage]) -> DeviceState:
    """Decode a device dump, in which the peer list and a peer's allowed IPs may span several messages.

    This bypasses pyroute2. For 1,000 peers, pyroute2 allocates 11 MiB that only the garbage collector can free, which
    increased the agent's memory use by 23 MiB.
    """
    private_key: PrivateKey | None = None
    listen_port = 0
    peers: dict[bytes, ObservedPeer] = {}
    for message in messages:
        device = dict(raw_attributes(message.content[_GENERIC_HEADER_BYTES:]))
        # A newly created device has no private key.
        if wireguard.WGDEVICE_A_PRIVATE_KEY in device:
            private_key = PrivateKey(device[wireguard.WGDEVICE_A_PRIVATE_KEY])
        if wireguard.WGDEVICE_A_LISTEN_PORT in device:
            listen_port = _number(device[wireguard.WGDEVICE_A_LISTEN_PORT])
        for part in _array(device.get(wireguard.WGDEVICE_A_PEERS, b"")):
            key = part[_PUBLIC_KEY]
            if earlier := peers.get(key):
                peers[key] = replace(earlier, allowed_ips=earlier.allowed_ips + _allowed_ips(part))
            else:
                peers[key] = _observed(part)
    return DeviceState(private_key, listen_port, tuple(peers.values()))


def _observed(part: dict[int, bytes]) -> ObservedPeer:
    """Decode a peer's first entry in a dump. Any later entries only add allowed IPs."""
    seconds, nanoseconds = struct.unpack("=qq", part[_LAST_HANDSHAKE_TIME])
    return ObservedPeer(
        public_key=PublicKey(part[_PUBLIC_KEY]),
        preshared_key=PresharedKey(part[_PRESHARED_KEY]) if any(part[_PRESHARED_KEY]) else None,
        endpoint=_endpoint(part[_ENDPOINT]) if _ENDPOINT in part else None,
        allowed_ips=_allowed_ips(part),
        last_handshake=seconds + nanoseconds / 1e9 if seconds else None,
        rx_bytes=_number(part[_RX_BYTES]),
        tx_bytes=_number(part[_TX_BYTES]),
    )


def _endpoint(sockaddr: bytes) -> Endpoint:
    """Decode a struct sockaddr_in or sockaddr_in6."""
    address = sockaddr[4:8] if _number(sockaddr[:2]) == socket.AF_INET else sockaddr[8:24]
    return Endpoint(ip_address(address), int.from_bytes(sockaddr[2:4], "big"))


def _allowed_ips(part: dict[int, bytes]) -> tuple[IPNetwork, ...]:
    return tuple(
        ip_network((allowed[wireguard.WGALLOWEDIP_A_IPADDR], _number(allowed[wireguard.WGALLOWEDIP_A_CIDR_MASK])))
        for allowed in _array(part.get(_ALLOWED_IPS, b""))
    )


def _array(content: bytes) -> Iterator[dict[int, bytes]]:
    """Yield the attributes of each element of a nested netlink array."""
    return (dict(raw_attributes(element)) for _, element in raw_attributes(content))


def _number(content: bytes) -> int:
    return int.from_bytes(content, sys.byteorder)
