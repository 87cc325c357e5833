"""Assigns each pod an IPv4 address from this host's pool, and the IPv6 address that is derived from it."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from math import inf

from msgspec.structs import replace

from ipam_crdt import Claim, Release
from weavemesh.base.autosave import not_stored
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPAddress, IPNetwork
from weavemesh.containers.pods.display_names import in_use
from weavemesh.containers.pods.model import FIXED_IDENT, PodAddress, short_container_id
from weavemesh.containers.pods.requests import RING_SUBJECT
from weavemesh.mesh.control.address_pool import AddressPool, AllocationRefused
from weavemesh.mesh.control.codes import LEFT
from weavemesh.mesh.directory.model import Description, Entry, PublishedPort, container_entry
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network
from weavemesh.policy.enforce.enforcer import Enforcer


class InvalidAddress(UserError):
    """A requested address is outside the mesh's range, or the requested IPv6 address does not embed the requested IPv4
    address.
    """


class PodAddresses:
    """Allocates and releases the addresses of this host's pods, and publishes them in the directory."""

    def __init__(
        self,
        pool: AddressPool,
        directory: Directory,
        enforcer: Enforcer,
        *,
        protect: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Create the allocator for pod addresses.

        `protect` must wait until the kernel has the nftables rules that stop this host's pods from spoofing addresses,
        and raise NotEnforced if that fails.
        """
        self._protect = protect
        self._pool = pool
        self._directory = directory
        self._enforcer = enforcer

    async def allocate(self, ident: str, wanted: Sequence[IPAddress], *, deadline_s: float) -> PodAddress:
        """Allocate an address for `ident`, or return the address that it already has.

        If `wanted` is not empty, exactly that address is allocated. A crash can lose the allocation until `durable` has
        returned.

        Raises AllocationRefused if no address is available, and InvalidAddress if `wanted` is not a valid address of
        the mesh.
        """
        address = self._requested_ipv4(wanted)
        try:
            return self.with_ipv6(await self._pool.allocate(ident, address, deadline_s=deadline_s))
        except AllocationRefused as refused:
            if reason := in_use(address, self._pool, self._directory, wanted_by=ident):
                raise AllocationRefused(reason) from refused
            raise

    def start_claim(self, ident: str, address: IPv4Address, *, deadline_s: float) -> None:
        """Queue a claim of `address` for `ident` ahead of all later requests. Call `allocate` to get the outcome."""
        self._pool.feed(Claim(ident, address, asyncio.get_running_loop().time() + deadline_s))

    def publish(self, ident: str, display_name: str, labels: Mapping[str, str] | None, *, uid: str = "") -> None:
        """Publish the name and labels of the pod that holds the address of `ident`, until the address is released.

        `display_name` is a pod's "namespace/name" or a container's name, and is empty if the runtime sent none. Pass
        None for `labels` if they are not known yet, and call this again when they are. `uid` is the pod's Kubernetes
        UID.
        """
        address = self._pool.address_of(ident)
        assert address is not None, "it is allocated first"
        entry = container_entry(
            address, display_name or short_container_id(ident), labels or {}, is_node=self._directory.is_node
        )
        self._directory.put(ident, replace(entry, uid=uid, is_described=labels is not None))

    def publish_ports(self, ident: str, ports: tuple[PublishedPort, ...], *, container_id: str) -> None:
        """Set the ports that lead to a pod until its address is released. Call this after `publish`."""
        if (entry := self._directory.own(ident)) is not None and (ports or entry.description):
            description = entry.description or Description(container_id)
            self._directory.set_description(ident, replace(description, published=ports))

    def expect(self, ident: str, display_name: str, address: IPv4Address) -> None:
        """Add a directory entry for a running pod whose labels are missing from the state directory.

        Until its labels are known, the pod is isolated by every policy that might select it.
        """
        entry = container_entry(address, display_name or short_container_id(ident), {}, is_node=self._directory.is_node)
        self._directory.put(ident, replace(entry, is_described=False, is_recovered=entry.kind == "container"))

    def set_link_index(self, ident: str, index: int) -> None:
        """Record the index of the pod's host interface in its directory entry. Call this after `publish`.

        If a restarted agent finds a different index, it knows that the stored name and labels are outdated.
        """
        if (entry := self._directory.own(ident)) is not None:
            self._directory.put(ident, replace(entry, link_index=index))

    def forget(self, ident: str) -> None:
        """Release the address of `ident` without waiting for the change to reach the disk."""
        self._directory.withdraw(ident)
        self._pool.feed(Release(ident))

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None:
        """Publish whether the container actually has its IPv6 address. Call this after `publish`."""
        self._directory.set_has_ipv6(ident, has_ipv6=has_ipv6)

    def entry_of(self, ident: str) -> Entry | None:
        """Return the directory entry of `ident`, or None if it has not been published."""
        return self._directory.own(ident)

    def restore(self, ident: str, entry: Entry) -> None:
        """Put back the name and labels that the pod `ident` had before it stopped, or before a failed attachment."""
        self._directory.put(ident, replace(entry, address=self._pool.address_of(ident) or entry.address))

    def hide(self, ident: str) -> None:
        """Unpublish a stopped container. It keeps its address and its name for its next start."""
        self._directory.hide(ident)

    async def durable(self) -> None:
        """Wait until all address allocations and published names are on disk. Raises NotDurable if they cannot be
        written.
        """
        await asyncio.gather(self._pool.durable(), self._directory.durable())

    async def ready(self, ident: str) -> None:
        """Wait until the address of the pod `ident` is on disk, and the kernel enforces the anti-spoofing rules and
        network policies for that pod.

        Raises NotDurable if the address cannot be written, and NotEnforced if the rules cannot be applied.
        """
        if self._protect is not None:
            await self._protect()
        await asyncio.gather(self.durable(), self._enforcer.wait_for_pod(ident))

    async def release(self, ident: str) -> None:
        """Release the address of `ident`, cancel any pending allocation for it, and wait until the change is on disk.

        The fixed address of a Docker container stays reserved until `forget` is called.
        Raises NotDurable if the change cannot be written. The address is still released, but a crash would undo that.
        """
        self._directory.withdraw(ident)
        if not self.is_reserved(ident):
            await self._pool.release(ident)

    @property
    def is_expired(self) -> bool:
        """True while this host is ephemeral and may use none of its addresses."""
        return self._pool.allocator.is_expired

    async def wait_for_lease(self) -> None:
        await self._pool.wait_until(lambda: not self.is_expired, deadline_s=inf)

    def is_usable(self, ident: str) -> bool:
        """Return False if this ephemeral host may not use the address of `ident`, for now or for good."""
        return ident not in self._pool.allocator.unusable()

    def is_lost(self, ident: str) -> bool:
        """Return whether `ident` is a disconnected container whose address now belongs to another host."""
        return ident in self._directory.lost

    def is_reserved(self, ident: str) -> bool:
        """Return whether `ident` holds the fixed address of a stopped Docker container."""
        return ident.startswith(FIXED_IDENT) and self.entry_of(ident) is None and self.address_of(ident) is not None

    def unstored(self) -> tuple[Problem, ...]:
        """Return a problem if the ring cannot be written to disk. A crash would then undo the freeing of addresses."""
        error = self._pool.problem
        return () if error is None else (not_stored(RING_SUBJECT, cause=error.problem),)

    def address_of(self, ident: str) -> PodAddress | None:
        """Return the current addresses of `ident`, or None if it has none."""
        address = self._pool.address_of(ident)
        return None if address is None else self.with_ipv6(address)

    def idents(self) -> tuple[str, ...]:
        """Return all idents that have an address on this host."""
        return tuple(self._pool.allocator.allocations())

    def has_pods(self) -> bool:
        """Return whether any address is allocated to a pod, rather than to the host itself or by `weavemesh expose`."""
        return any(ident not in (HOST_IDENT, EXPOSED_IDENT) for ident in self._pool.allocator.allocations())

    async def wait_for_pods(self, *, timeout_s: float = inf) -> None:
        """Wait until this host has at least one pod, or until `timeout_s` has elapsed."""
        await self._pool.wait_until(self.has_pods, deadline_s=timeout_s)

    def mesh(self) -> tuple[IPNetwork, ...]:
        """Return the mesh's IPv4 range, followed by its IPv6 range if that is known."""
        universe, ula = self._pool.allocator.universe, self._pool.ula
        return (universe,) if ula is None else (universe, embedded_network(ula, universe))

    def owner_of(self, address: IPv4Address) -> str | None:
        """Return the name of the peer that owns `address`, or None if no known peer owns it."""
        allocator = self._pool.allocator
        owned = (owner for owner in allocator.owners() if any(address in block for block in allocator.owned(owner)))
        return next(owned, None)

    def subnet_prefixlen(self, address: IPAddress) -> int:
        """Return the prefix length of the block that contains `address`, or 32 or 128 if no peer owns the address."""
        ipv4 = IPv4Address(int(address) & 0xFFFFFFFF)
        allocator = self._pool.allocator
        blocks = [network for owner in allocator.owners() for network in allocator.owned(owner) if ipv4 in network]
        return address.max_prefixlen - ipv4.max_prefixlen + (blocks[0].prefixlen if blocks else ipv4.max_prefixlen)

    def host(self) -> PodAddress | None:
        """Return this host's own addresses in the mesh, or None if it has none yet."""
        return self.address_of(HOST_IDENT)

    def unavailable_reason(self) -> str | None:
        """Return the reason why no address can be allocated now, with a remedy, or None if allocation is possible."""
        allocator = self._pool.allocator
        if allocator.has_left:
            return f"{LEFT.sentence}: {LEFT.remedy}"
        if self._pool.problem is not None:
            return str(self._pool.problem)
        if self.host() is None:
            return "this host has no address in the mesh yet; run `weavemesh status`"
        if any(owner.free is None or owner.free > 0 for owner in allocator.status().owners if owner.reachable):
            return None
        return "no reachable host has a free address; run `weavemesh status ipam`"

    def _requested_ipv4(self, wanted: Sequence[IPAddress]) -> IPv4Address | None:
        """Return the IPv4 address that `wanted` asks for, directly or embedded in an IPv6 address, or None if it is
        empty.

        Raises InvalidAddress if an address is outside the mesh's range, or if `wanted` implies more than one IPv4
        address.
        """
        if not wanted:
            return None
        ula = self._pool.ula
        as_ipv4: list[IPv4Address] = []
        for address in wanted:
            if isinstance(address, IPv6Address) and (ula is None or address not in ula):
                raise InvalidAddress(
                    f"{address} is not in {ula}",
                    remedy=f"request an IPv4 address; the {WORKLOAD} then also gets an IPv6 address",
                )
            as_ipv4.append(IPv4Address(int(address) & 0xFFFFFFFF))
        if len(set(as_ipv4)) > 1:
            raise InvalidAddress(
                f"{wanted[0]} and {wanted[1]} do not belong together", remedy="request only the IPv4 address"
            )
        universe = self._pool.allocator.universe
        if as_ipv4[0] not in universe:
            raise InvalidAddress(f"{as_ipv4[0]} is not in {universe}", remedy="request an address in that range")
        return as_ipv4[0]

    def with_ipv6(self, address: IPv4Address) -> PodAddress:
        """Pair an IPv4 address with its derived IPv6 address, which is None while the IPv6 prefix is unknown."""
        prefix = self._pool.ula
        return PodAddress(address, embedded_address(prefix, address) if prefix else None)
