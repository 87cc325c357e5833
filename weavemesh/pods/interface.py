"""What the CNI and Docker plugins need from this host: addresses and interfaces for pods. Protocols only."""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Protocol

from weavemesh.base.types import IPAddress
from weavemesh.directory.model import Entry
from weavemesh.pods.model import AttachmentSpec, PodAddress, PodLink, WiredPod


class AddressSource(Protocol):
    """Addresses for pods. Implemented by `weavemesh.pods.addresses`."""

    async def allocate(self, ident: str, wanted: Sequence[IPAddress], *, deadline_s: float) -> PodAddress:
        """Allocate an address, or return the one that `ident` already has.

        It may be lost in a crash until `durable` returns.

        With `wanted`, allocate that address. Raises AllocationRefused with the reason, or InvalidAddress if the wanted
        address is impossible.
        """

    def publish(self, ident: str, title: str, labels: Mapping[str, str] | None, *, uid: str = "") -> None:
        """Tell the mesh what has the address of `ident`, until that is released.

        `title` is the "namespace/name" of a pod, or the name of a container. Empty if the runtime has sent none.
        `labels` are None while they are unknown; a second call tells them. `uid` is the pod's identity in Kubernetes.
        """

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None:
        """After `publish`: tell the mesh whether the container has got its IPv6 address."""

    def entry_of(self, ident: str) -> Entry | None:
        """What `publish` has told the mesh."""

    def restore(self, ident: str, entry: Entry) -> None:
        """Tell it the same again."""

    async def durable(self) -> None:
        """Wait until all allocations and names are on disk. Raises NotDurable."""

    async def ready(self, ident: str) -> None:
        """The same, and wait until the network policies for `ident` are in force. Raises NotDurable or NotEnforced."""

    async def release(self, ident: str) -> None:
        """Release the address of `ident`, if it has one, and wait until this is on disk.

        Also cancels a waiting allocation.

        NotDurable: the address is released, but a crash would undo that.
        """

    def address_of(self, ident: str) -> PodAddress | None:
        """The address that `ident` has now."""

    def idents(self) -> tuple[str, ...]:
        """All idents that have an address on this host."""

    def mesh(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The address ranges of the mesh, one for each IP version."""

    def subnet_prefixlen(self, address: IPAddress) -> int:
        """The prefix length of the block of this host that contains the address."""

    def host(self) -> PodAddress | None:
        """The host's own address in the mesh. None while it has none."""

    def unavailable_reason(self) -> str | None:
        """Why no address can be allocated now, with the remedy. None if one can."""


class Wiring(Protocol):
    """The methods of `weavemesh.pods.wiring.PodWiring` that the CNI plugin uses."""

    async def attach(self, spec: AttachmentSpec, address: PodAddress) -> WiredPod: ...

    async def detach(self, name: str) -> bool: ...

    async def check(self, ident: str, *, netns_fd: int, ifname: str, address: PodAddress) -> tuple[str, ...]: ...

    async def list_pod_links(self) -> tuple[PodLink, ...]: ...
