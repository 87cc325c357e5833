"""API requests for devices. No request or response contains a device's private key."""

from collections.abc import Mapping
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from weavemesh.base.host_port import DEVICES_PORT
from weavemesh.base.request import Changed, Request

PORT: Final = DEVICES_PORT
MTU: Final = 1280
"""MTU of device tunnels. It is the IPv6 minimum, which fits mobile networks and every path in the mesh."""
DEVICES_MAX: Final = 500
"""Maximum number of devices per host. This is half the number of names that a host can publish."""
DAYS_MAX: Final = 3650
"""Maximum time until a device expires."""
_Seconds = Annotated[int, Meta(gt=0, le=DAYS_MAX * 86400)]


class AddDeviceRequest(Struct, frozen=True, kw_only=True):
    """Add a device that is identified by its WireGuard public key."""

    name: str
    """The device's name. On Kubernetes, it may have the form "namespace/name"."""
    public_key: str
    labels: Mapping[str, str] = {}
    endpoint: str = ""
    """The address to which the device connects. Defaults to the address at which other hosts see this host."""
    excluded: tuple[str, ...] = ()
    """Networks to omit from the device's configuration file."""
    has_ipv6: bool = True
    has_internet: bool = False
    """If true, the device sends all its traffic through this host and may reach public addresses."""
    expires_s: _Seconds | Literal["never"] = "never"


class DeviceSettings(Struct, frozen=True, kw_only=True):
    """All values for a device's configuration file, except its private key."""

    addresses: tuple[str, ...]
    networks: tuple[str, ...]
    endpoint: str
    host_key: str
    preshared_key: str
    dns: tuple[str, str] | None
    """The DNS server's address and the search domain. None if the host does not run a DNS server."""
    notes: tuple[str, ...]
    has_internet: bool = False

    def __repr__(self) -> str:
        return f"DeviceSettings({self.addresses})"


class AddedDevice(Struct, frozen=True, kw_only=True):
    """A newly added laptop or phone."""

    addresses: tuple[str, ...]
    """The device's mesh addresses, IPv4 first."""
    config: str
    """The device's WireGuard configuration file, which must be kept secret."""


class RemoveDeviceRequest(Struct, frozen=True, kw_only=True):
    """Disconnect a device and release its address."""

    name: str


class SetDeviceRequest(Struct, frozen=True, kw_only=True):
    """Change a device's labels or expiry."""

    name: str
    labels: Mapping[str, str | None] = {}
    """The labels to add or change. None removes a label."""
    expires_s: _Seconds | Literal["never"] | None = None
    """The time from now until the device expires. None keeps the expiry."""


class DevicesQuery(Struct, frozen=True, kw_only=True):
    """Selects devices. By default, all those of the asked host are listed."""

    all_hosts: bool = False
    only_expired: bool = False


class DeviceStatus(Struct, frozen=True, kw_only=True):
    """A laptop or phone. Only its own host knows its key, its handshakes and its file, so other hosts leave the fields
    about those empty or null.
    """

    name: str
    """The device's name. On Kubernetes, it has the form "namespace/name"."""
    addresses: tuple[str, ...]
    """The device's mesh addresses, IPv4 first."""
    labels: Mapping[str, str]
    public_key: str
    """The device's WireGuard public key."""
    last_seen_s: float | None
    """Seconds since the last handshake, which recurs every two minutes. None if there has been none since boot."""
    endpoint: str | None
    """The address and port from which the device last connected."""
    missing_networks: tuple[str, ...]
    """Routed networks that are missing from the device's configuration file, other than those deliberately excluded."""
    excluded_networks: tuple[str, ...] = ()
    """The networks that the device's file omits on purpose: those of `--exclude` and, if necessary, its endpoint."""
    has_internet: bool = False
    """True if the device was added with `--internet`."""
    expires_at: int | None = None
    """The Unix time at which the device's access ends. None if it never does."""
    is_expired: bool = False
    """True if the device's access has ended."""
    peer: str = ""
    """The ID of the host through which the device connects."""
    nickname: str = ""
    """The name of that host."""
    is_local: bool = True
    """True if that is the host that was asked."""
    is_host_up: bool = True
    """False if that host is down, so that this is what it last published."""


LIST_DEVICES = Request("GET", "/v1/devices", DevicesQuery, tuple[DeviceStatus, ...])
ADD_DEVICE = Request("POST", "/v1/devices/add", AddDeviceRequest, DeviceSettings, timeout_s=90.0)
ADD_EXPIRING_DEVICE = Request("POST", "/v1/devices/add-expiring", AddDeviceRequest, DeviceSettings, timeout_s=90.0)
"""While 0.7.0 is adjacent, an expiry needs a path of its own, because that agent would ignore the field."""
SET_DEVICE = Request("POST", "/v1/devices/set", SetDeviceRequest, Changed, timeout_s=60.0)
REMOVE_DEVICE = Request("POST", "/v1/devices/remove", RemoveDeviceRequest, Changed, timeout_s=60.0)
