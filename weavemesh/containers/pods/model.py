"""Data types and naming rules for a pod's attachment to the mesh.

This module does no I/O. `weavemesh.containers.pods.wiring` creates the interfaces.
"""

import hashlib
import re
import socket
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_interface
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.interface_names import HOST_PREFIX

HOST_MAC = "ee:ee:ee:ee:ee:ee"
"""MAC address of the host end of every veth pair. It is fixed so that a moved or restored pod need not relearn it."""
GATEWAY_IPV4 = IPv4Address("169.254.1.1")
GATEWAY_IPV6 = IPv6Address("fe80::1")

DEFAULT_ROUTES: tuple[IPNetwork, ...] = (IPv4Network("0.0.0.0/0"), IPv6Network("::/0"))
PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP, "sctp": socket.IPPROTO_SCTP}
"""The protocols in which a pod can publish ports."""

_HOST_IFNAME = re.compile(HOST_PREFIX + "[0-9a-f]{10}")
_LONG_ID = re.compile("[0-9a-f]{64}")
_ALIAS = "weavemesh"
_ALIAS_FIELDS = re.compile(
    rf"{_ALIAS} (?P<ident>[^ ]+) (?P<ipv4>\d+\.\d+\.\d+\.\d+) (?P<mac>[0-9a-f:]{{17}})(?: (?P<label>.*))?",
    re.ASCII | re.DOTALL,
)
# An interface alias can hold IFALIASZ bytes, minus two for terminating zeros.
_ALIAS_BYTES_MAX = 254


class InterfaceExists(Exception):
    """The container already has an interface with the requested name that is not left over from an interrupted ADD."""

    def __init__(self, ifname: str) -> None:
        super().__init__(ifname)
        self.ifname = ifname

    def __str__(self) -> str:
        return f"the container already has an interface {self.ifname}"


class WiringFailed(Exception):
    """An interface could not be created or changed, and all changes were rolled back. `reason` gives the cause."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class PodAddress(Struct, frozen=True):
    """The IPv4 and IPv6 addresses of a pod."""

    ipv4: IPv4Address
    ipv6: IPv6Address | None
    """The IPv6 address, or None if the mesh has no IPv6 prefix yet or IPv6 is disabled in the pod."""

    def all(self) -> tuple[IPAddress, ...]:
        """Return the IPv4 address, followed by the IPv6 address if there is one."""
        return (self.ipv4,) if self.ipv6 is None else (self.ipv4, self.ipv6)


class WiredPod(Struct, frozen=True):
    """A completed attachment, as it was configured in the kernel."""

    host_ifname: str
    host_mac: str
    mac: str
    mtu: int
    address: PodAddress
    """The assigned addresses. There is no IPv6 address if IPv6 is disabled in the pod or on the host."""
    routes: tuple[IPNetwork, ...] = DEFAULT_ROUTES
    """The networks that the pod reaches through this interface."""
    is_first: bool = True
    """True if the pod had no interface other than `lo` before this attachment."""


class PodLink(Struct, frozen=True):
    """The host end of a pod's veth pair, as read from the kernel."""

    host_ifname: str
    ident: str | None
    """The pod's ident, as stored in the interface alias (`ip link set alias`). None if the interface is not fully set
    up, or if the ident was too long to store.
    """
    label: str
    """The pod's "namespace/name", or an empty string if the runtime did not send it."""
    is_complete: bool = True
    """False while the interface is being set up, or if its setup was interrupted."""
    ipv4: IPv4Address | None = None
    """The pod's IPv4 address. It comes from the alias too, so it is None whenever `ident` is."""
    mac: str | None = None
    """The MAC address of the pod end. It is None whenever `ident` is."""

    @property
    def display_name(self) -> str:
        """The pod's display name, as shown by `weavemesh ps`."""
        return self.label or (short_container_id(self.ident) if self.ident else self.host_ifname)


class AttachmentSpec(Struct, frozen=True):
    """The parameters for connecting a pod to the mesh with a new veth pair, except for the pod's address."""

    ident: str
    netns_fd: int
    """File descriptor of the pod's network namespace. It is ignored if the pod end of the veth stays on the host."""
    ifname: str
    mtu: int
    label: str = ""
    mac: str | None = None
    """The requested MAC address, or None to derive it from the ident."""
    is_default: bool = True
    """True if the interface should get the default route, provided that the pod has none yet."""
    mesh: tuple[IPNetwork, ...] = ()
    """The networks that are always routed through this interface."""
    prefers_ipv4: bool = False
    """True if names should lead to IPv4 first. Pods of Kubernetes and other runtimes keep the usual order."""

    @property
    def pod_mac(self) -> str:
        """The MAC address of the pod end of the veth pair."""
        return self.mac or pod_mac(self.ident)


class Bridge(Struct, frozen=True, kw_only=True):
    """The settings of the `bridge` CNI plugin."""

    name: str
    vlan: int = 0
    is_gateway: bool = False
    """True if the `bridge` CNI plugin assigns the pods' next-hop address to this host's interface on the bridge."""
    is_default_gateway: bool = False
    masquerades: bool = False
    """True if the plugin masquerades all packets that leave the pod's subnet."""

    @property
    def gateway_link(self) -> str:
        """The name of this host's interface on the bridge."""
        return f"{self.name}.{self.vlan}" if self.vlan else self.name


def host_ifname(ident: str) -> str:
    """Return the 13-character name of the host end of the veth pair for `ident`."""
    return HOST_PREFIX + hashlib.sha256(ident.encode()).hexdigest()[:10]


def pod_mac(ident: str) -> str:
    """Return a locally administered unicast MAC address that is derived from `ident`."""
    digest = hashlib.sha256(b"mac " + ident.encode()).digest()
    return bytes([digest[0] & 0xFC | 0x02, *digest[1:6]]).hex(":")


def short_container_id(ident: str) -> str:
    """Return the container ID in `ident`. A 64-digit ID is shortened to 12 digits, as Docker does."""
    container = ident.partition("/")[2].rpartition("/")[0] or ident
    return container[:12] if _LONG_ID.fullmatch(container) else container


IPAM_PREFIX: Final = "ipam:"
"""Prefix of the idents that the IPAM plugin allocates, which have the form "ipam:network/container/interface"."""
DOCKER_IDENT: Final = "_docker/"
"""Ident prefix for containers in the Docker network `weavemesh`. It cannot clash with a valid CNI network name."""
FIXED_IDENT: Final = f"{DOCKER_IDENT}ffff"
"""Ident prefix for Docker containers with `--ip`. The others have a MAC address here, which cannot begin with ff."""
ATTACHED_IDENTS: Final = ("attached/", "attached-default-route/")
"""Ident prefixes for the containers that `weavemesh attach` has connected."""
WITHOUT_DEFAULT_ROUTE: Final = (DOCKER_IDENT, "attached/")
"""Ident prefixes of the containers that use the mesh only to reach mesh addresses, and not as their default route."""
CHECK_NETWORK: Final = "weavemesh-check"
"""Name of the CNI network for the test pods of `weavemesh check`.

No container runtime deletes these pods. They are not added to the directory, because they exist for only a few seconds.
"""


def alias_of(ident: str, label: str, ipv4: IPv4Address, mac: str) -> str:
    """Return the interface alias (`ip link set alias`) for the host end of a pod's veth pair.

    The alias is set last, so its presence shows that the pod is fully connected. It holds all the data that is needed
    to restore the interface.
    """
    whole = f"{_ALIAS} {ident} {ipv4} {mac}"
    if len(whole.encode()) > _ALIAS_BYTES_MAX:
        return _ALIAS
    return f"{whole} {label}".encode()[:_ALIAS_BYTES_MAX].decode("utf-8", "ignore").rstrip() if label else whole


def pod_link_of(name: str, alias: str | None) -> PodLink | None:
    """Parse the name and alias of an interface. Return None if it is not the host end of a pod's veth pair."""
    if not _HOST_IFNAME.fullmatch(name):
        return None
    alias = alias or ""
    if (fields := _ALIAS_FIELDS.fullmatch(alias)) is None:
        return PodLink(name, ident=None, label="", is_complete=alias.partition(" ")[0] == _ALIAS)
    return PodLink(name, fields["ident"], fields["label"] or "", ipv4=IPv4Address(fields["ipv4"]), mac=fields["mac"])


def gateway_of(family: int) -> IPAddress:
    """Return the gateway address that all pods use for the address family `family`, which is 4 or 6."""
    return GATEWAY_IPV4 if family == 4 else GATEWAY_IPV6


GATEWAY_INTERFACES: Final = {4: ip_interface(f"{GATEWAY_IPV4}/32"), 6: ip_interface(f"{GATEWAY_IPV6}/64")}
"""Gateway addresses to assign to the host end of a veth pair, by address family. Only Docker containers need them."""
