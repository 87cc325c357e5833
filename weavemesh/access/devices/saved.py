"""Stores this host's devices in the state directory."""

import secrets
from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Any, Final

from msgspec import Struct, field
from msgspec.structs import replace

from weavemesh.access.devices.expiry import Expiry
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import KEY_BYTES, PresharedKey, PrivateKey, PublicKey
from weavemesh.mesh.directory.model import DEVICE_LABEL, INTERNET_LABEL

AUTOMATIC_LABELS: Final = (DEVICE_LABEL, INTERNET_LABEL)


class Device(Struct, frozen=True, kw_only=True):
    """A laptop or phone that connects through this host."""

    address: IPv4Address
    public_key: PublicKey
    preshared_key: PresharedKey
    labels: Mapping[str, str]
    networks: tuple[str, ...]
    """The networks that this host offered to laptops and phones when this device's WireGuard configuration was
    generated.
    """
    excluded: tuple[str, ...] = ()
    """The networks that were deliberately omitted from the device's configuration file."""
    has_ipv6: bool = True
    has_internet: bool = False
    dns_domain: str | None = None
    """The DNS domain that was offered to the device. None if there was none, or it was not recorded."""
    dns_server: IPv4Address | None = None
    """This host's mesh address when the device was added, which its file names as DNS server. None if not recorded."""
    expiry: Expiry | None = None

    def is_expired(self, now: float) -> bool:
        return self.expiry is not None and self.expiry.denies(now)

    def published_labels(self, *, has_internet: bool) -> dict[str, str]:
        """Return the labels by which policies select the device."""
        labels = {key: value for key, value in self.labels.items() if key != INTERNET_LABEL}
        return labels | dict.fromkeys([DEVICE_LABEL, *[INTERNET_LABEL] * has_internet], "true")


class Saved(Struct, frozen=True, kw_only=True):
    """The stored devices (laptops and phones), and the private key of the WireGuard interface to which they connect.

    A device's configuration file cannot be updated remotely, so the keys stored here must never change. They are
    therefore neither rotated nor derived from the cluster secret, which can be replaced.
    """

    host_key: PrivateKey = field(default_factory=lambda: PrivateKey(secrets.token_bytes(KEY_BYTES)))
    devices: Mapping[str, Device] = {}
    """The devices, keyed by name, or by "namespace/name" on Kubernetes."""
    expiring: Mapping[str, Device] = {}
    """Used only in the file, where it holds the devices with an expiry. Release 0.7.0 ignores this field, so after a
    downgrade these devices are disconnected instead of permanent.
    """


def read(folder: StateDirectory) -> Saved:
    """Load the stored devices. Raises UserError if the file exists but cannot be read or decoded."""
    if not (content := folder.read(state_files.DEVICES)):
        return Saved()
    with state_files.DEVICES.refusing_newer_format(folder.path):
        stored = state_files.DEVICES.decode(content, Saved, dec_hook=lambda kind, raw: kind(raw))
    return Saved(host_key=stored.host_key, devices={**stored.devices, **stored.expiring})


def encode(saved: Saved) -> bytes:
    """Serialize the devices for the state file."""
    permanent = {name: device for name, device in saved.devices.items() if device.expiry is None}
    expiring = {name: device for name, device in saved.devices.items() if device.expiry is not None}
    return state_files.DEVICES.encode(replace(saved, devices=permanent, expiring=expiring), enc_hook=_raw)


def _raw(value: Any) -> bytes:
    return value.packed if isinstance(value, IPv4Address) else bytes(value)
