"""WireGuard in the kernel, through generic netlink (Linux include/uapi/linux/wireguard.h).

A request can have many peers. It takes time in proportion to their number, so requests run in threads. If one peer
makes a request fail, the caller must repeat it peer by peer.
"""

import asyncio
import errno
import socket
import struct
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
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

SYS_NET: Final = Path("/sys/class/net")
ALLOWED_IPS_MAX: Final = 400
"""For one peer in a request: they take up to 16 KiB."""
PEERS_BYTES_MAX: Final = 32 << 10
"""In one request. An attribute has at most 64 KiB, and half of that leaves room for the last peer."""
_PEER_BYTES, _ALLOWED_IP_BYTES = 160, 40
"""The largest sizes in a request."""
_GENERIC_HEADER_BYTES = 4
_PUBLIC_KEY, _PRESHARED_KEY, _ENDPOINT, _LAST_HANDSHAKE_TIME, _RX_BYTES, _TX_BYTES, _ALLOWED_IPS = 1, 2, 4, 6, 7, 8, 9
"""From enum wgpeer_attribute."""


class KernelWireGuard:
    """One WireGuard interface in the network namespace of the event loop."""

    datapath = "kernel"
    link_kind = "wireguard"

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._family = 0
        self._may_be_threaded = True
        """The device may be one on which an earlier release has enabled threaded NAPI."""
        self.requests = 0
        """The number of requests that changed the device."""

    def is_held(self) -> bool:
        """See Device."""
        return False

    async def is_made_by_others(self) -> bool:
        """See Device."""
        return False

    async def create(self) -> None:
        """See Device."""
        add = rtnetlink.add_link(self._interface, self.link_kind)
        try:
            await rtnetlink.in_thread(lambda netlink: netlink.perform(add))
        except OSError as error:
            raise _device_error(error) from error
        self._may_be_threaded = False

    async def is_served(self) -> bool:
        """See Device: the kernel itself serves it."""
        return True

    async def read(self) -> DeviceState:
        """See Device."""
        state = await self._in_thread(self._read)
        if self._may_be_threaded and state.peers:
            await asyncio.to_thread(_disable_threaded_napi, self._interface)
            self._may_be_threaded = False
        return state

    async def configure(self, *, private_key: PrivateKey | None, listen_port: int | None) -> None:
        """See Device."""
        settings: Attributes = []
        if private_key is not None:
            settings.append(("WGDEVICE_A_PRIVATE_KEY", private_key.text()))
        if listen_port is not None:
            settings.append(("WGDEVICE_A_LISTEN_PORT", listen_port))
        await self._in_thread(lambda netlink: self._change(netlink, settings))

    async def set_peers(self, changes: Sequence[SetPeer]) -> None:
        """See Device."""
        await self._send_peers([part for change in changes for part in _encode_peer(change)])

    async def renew_peer(self, peer: SetPeer) -> None:
        """See Device."""
        await self._send_peers([_peer(peer.public_key, wireguard.WGPEER_F_REMOVE_ME), *_encode_peer(peer)])

    async def discard_allowed_ips(self, allowed_ips: tuple[IPNetwork, ...]) -> None:
        """See Device."""
        taker = SetPeer(DISCARD_KEY, exists=False, preshared_key=None, endpoint=None, allowed_ips=allowed_ips)
        await self.set_peers([taker])
        await self.remove_peer(DISCARD_KEY)

    async def remove_peer(self, public_key: PublicKey) -> None:
        """See Device."""
        await self._send_peers([_peer(public_key, wireguard.WGPEER_F_REMOVE_ME)])

    async def close(self) -> None:
        """See Device: there is nothing to release."""

    async def _send_peers(self, peers: Sequence[Attributes]) -> None:
        """Send changes of peers to the kernel, in order, in as few requests as possible."""

        def change(netlink: NetlinkSocket) -> None:
            for portion in _split(peers):
                self._change(netlink, [("WGDEVICE_A_PEERS", [{"attrs": peer} for peer in portion])])

        await self._in_thread(change)

    def _change(self, netlink: NetlinkSocket, settings: Attributes) -> None:
        self.requests += 1
        message = self._message(netlink, wireguard.WG_CMD_SET_DEVICE, settings)
        netlink.perform(request(f"change {self._interface}", message, self._family))

    def _read(self, netlink: NetlinkSocket) -> DeviceState:
        question = self._message(netlink, wireguard.WG_CMD_GET_DEVICE, [])
        return _decode(netlink.dump_raw(request(f"read {self._interface}", question, self._family)))

    def _message(self, netlink: NetlinkSocket, command: int, settings: Attributes) -> Message:
        if not self._family:  # the kernel chooses this number when it loads the module
            question = ctrlmsg()
            question["cmd"], question["version"] = CTRL_CMD_GETFAMILY, 1
            question["attrs"] = [("CTRL_ATTR_FAMILY_NAME", wireguard.WG_GENL_NAME)]
            answer = netlink.ask(request("look up WireGuard", question, GENL_ID_CTRL))
            self._family = attributes(answer)["CTRL_ATTR_FAMILY_ID"]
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


def _disable_threaded_napi(interface: str) -> None:
    """Undo what releases 0.1.0 and 0.2.0 have set: with threaded NAPI, decryption for a peer can stop under load.

    Older kernels accept this only for a device that has peers. In a container, /sys may show another network namespace:
    so compare the index of the interface. Where /sys is read-only, those releases could not write it either.
    """
    folder = SYS_NET / interface
    with suppress(OSError):
        if (folder / "ifindex").read_text().strip() == str(socket.if_nametoindex(interface)):
            (folder / "threaded").write_text("0")


def _device_error(error: OSError) -> DeviceError:
    if error.errno == errno.EADDRINUSE:
        return port_is_taken()
    return DeviceError(error.strerror or "the kernel does not answer")


# -- messages -----------------------------------------------------------------------------------------


def _peer(public_key: PublicKey, flags: int, *settings: tuple[str, object]) -> Attributes:
    return [("WGPEER_A_PUBLIC_KEY", public_key.text()), ("WGPEER_A_FLAGS", flags), *settings]


def _encode_peer(change: SetPeer) -> Iterator[Attributes]:
    """Encode a change of a peer, in several parts if it has many allowed IPs."""
    settings: Attributes = []
    if change.preshared_key is not None:
        settings.append(("WGPEER_A_PRESHARED_KEY", change.preshared_key.text()))
    if change.endpoint is not None:
        endpoint = {"addr": str(change.endpoint.address), "port": change.endpoint.port}
        settings.append(("WGPEER_A_ENDPOINT", endpoint))
    flags = wireguard.WGPEER_F_UPDATE_ONLY if change.exists else 0
    for start in range(0, max(1, len(change.allowed_ips)), ALLOWED_IPS_MAX):
        portion = [_allowed_ip(network) for network in change.allowed_ips[start : start + ALLOWED_IPS_MAX]]
        yield _peer(change.public_key, flags, *settings, ("WGPEER_A_ALLOWEDIPS", portion))
        settings, flags = [], wireguard.WGPEER_F_UPDATE_ONLY
    if change.handshake:
        # Enabling keepalives sends one at once, which starts a handshake. Then they are disabled again.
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
    """Split the peers into lists that each fit into one request."""
    waiting: list[Attributes] = []
    size = 0
    for peer in peers:
        allowed_ips = dict(peer).get("WGPEER_A_ALLOWEDIPS", [])
        assert isinstance(allowed_ips, list)
        needed = _PEER_BYTES + _ALLOWED_IP_BYTES * len(allowed_ips)
        if waiting and size + needed > PEERS_BYTES_MAX:
            yield waiting
            waiting, size = [], 0
        waiting.append(peer)
        size += needed
    if waiting:
        yield waiting


def _decode(messages: Iterable[RawMessage]) -> DeviceState:
    """Decode a dump. Peers, and the allowed IPs of one peer, may continue in later messages.

    pyroute2 needs 11 MiB to decode 1,000 peers, and only the garbage collector frees them: an agent grew by 23 MiB.
    """
    private_key: PrivateKey | None = None
    listen_port = 0
    peers: dict[bytes, ObservedPeer] = {}
    for message in messages:
        device = dict(raw_attributes(message.content[_GENERIC_HEADER_BYTES:]))
        if wireguard.WGDEVICE_A_PRIVATE_KEY in device:  # a new device has none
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
    """Decode the first part of a peer, which has everything but the rest of the allowed IPs."""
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
    """Decode a sockaddr_in or a sockaddr_in6."""
    address = sockaddr[4:8] if _number(sockaddr[:2]) == socket.AF_INET else sockaddr[8:24]
    return Endpoint(ip_address(address), int.from_bytes(sockaddr[2:4], "big"))


def _allowed_ips(part: dict[int, bytes]) -> tuple[IPNetwork, ...]:
    return tuple(
        ip_network((allowed[wireguard.WGALLOWEDIP_A_IPADDR], _number(allowed[wireguard.WGALLOWEDIP_A_CIDR_MASK])))
        for allowed in _array(part.get(_ALLOWED_IPS, b""))
    )


def _array(content: bytes) -> Iterator[dict[int, bytes]]:
    """The attributes of each element."""
    return (dict(raw_attributes(element)) for _, element in raw_attributes(content))


def _number(content: bytes) -> int:
    return int.from_bytes(content, sys.byteorder)
