"""Lists the devices of other hosts, and tells those hosts when the devices of this one expire.

The directory has each device that may connect. An attachment adds the expiry, and the devices that have expired and so
have no entry any more.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.access.devices.requests import DEVICES_MAX, DeviceStatus
from weavemesh.access.devices.saved import AUTOMATIC_LABELS, Device
from weavemesh.mesh.directory.document import fits_as_attachment
from weavemesh.mesh.directory.model import INTERNET_LABEL, Entry, Labels, Name
from weavemesh.mesh.directory.service import Directory

ATTACHMENT: Final = "devices"


class _Expiring(Struct, frozen=True, array_like=True):
    name: Name
    address: Annotated[int, Meta(ge=0, lt=2**32)]
    expires_at: Annotated[int, Meta(ge=0, lt=2**36)]
    is_expired: bool
    has_ipv6: bool
    labels: Labels
    """Empty unless the device has expired."""


_decoder: Final = msgspec.msgpack.Decoder[list[_Expiring]](Annotated[list[_Expiring], Meta(max_length=DEVICES_MAX)])


class OtherHosts:
    """Exchanges the lists of devices with the other hosts. What they state is only shown, and decides nothing."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._without_attachment: set[PeerName] = set()
        """A cache that saves inflating most documents."""
        directory.extras_changed.watch(self._without_attachment.discard)

    def publish(self, devices: Mapping[str, Device], *, now: float) -> None:
        rows = []
        for name, device in sorted(devices.items()):
            if device.expiry is not None:
                is_expired = device.expiry.denies(now)
                labels = device.published_labels(has_internet=device.has_internet) if is_expired else {}
                rows.append(_Expiring(name, int(device.address), device.expiry.at, is_expired, device.has_ipv6, labels))
        if not fits_as_attachment(msgspec.msgpack.encode(rows)):
            rows = [replace(row, labels={}) for row in rows]
        while not fits_as_attachment(msgspec.msgpack.encode(rows)):
            del rows[len(rows) // 2 :]
        self._directory.attach(ATTACHMENT, msgspec.msgpack.encode(rows) if rows else b"")

    async def devices(self, *, only_expired: bool) -> list[DeviceStatus]:
        """Return the devices that the other hosts have last published, even if those hosts are down."""
        statuses: list[DeviceStatus] = []
        for peer in self._directory.hosts():
            if peer != self._directory.own_name and peer not in self._directory.gone:
                await asyncio.sleep(0)
                statuses += self._devices_of(peer, only_expired=only_expired)
        return statuses

    def _devices_of(self, peer: PeerName, *, only_expired: bool) -> Iterator[DeviceStatus]:
        directory, now = self._directory, time.time()
        rows = {IPv4Address(row.address): row for row in self._expiring(peer)}
        # A host whose agent is stopped cannot state that a device has expired, but its kernel enforces that.
        expired = {address for address, row in rows.items() if row.is_expired or row.expires_at <= now}
        if only_expired and not expired:
            return
        entries = {entry.address: entry for entry in directory.devices(peer)}
        for address, row in rows.items():
            if address not in entries and directory.owner(address) == peer:
                entries[address] = Entry(address, row.name, "container", labels=row.labels, has_ipv6=row.has_ipv6)
        for address, entry in entries.items():
            if address in expired or not only_expired:
                yield DeviceStatus(
                    name=entry.display_name,
                    addresses=tuple(map(str, directory.addresses(entry))),
                    labels={key: value for key, value in entry.labels.items() if key not in AUTOMATIC_LABELS},
                    public_key="",
                    last_seen_s=None,
                    endpoint=None,
                    missing_networks=(),
                    has_internet=INTERNET_LABEL in entry.labels,
                    expires_at=rows[address].expires_at if address in rows else None,
                    is_expired=address in expired,
                    peer=peer,
                    nickname=directory.nickname(peer),
                    is_local=False,
                    is_host_up=directory.is_up(peer),
                )

    def _expiring(self, peer: PeerName) -> Sequence[_Expiring]:
        if peer not in self._without_attachment:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                return _decoder.decode(self._directory.attachment(peer, ATTACHMENT))
            self._without_attachment.add(peer)
        return ()
