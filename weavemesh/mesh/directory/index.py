"""A compact index from names to addresses, which needs 16 bytes per name. This module does no I/O.

The names themselves stay in the compressed documents, because Python objects for 110,000 names would need 74 MiB. The
index stores only their hashes, which `hash` salts differently in each process. A *key* is such a hash with flags in its
lowest bits.
"""

from array import array
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Final, NamedTuple

from gossip import PeerName
from weavemesh.mesh.directory.document import EXPORT_KINDS, PROJECT_KIND, SERVICE_KINDS, STOPPED, ExportedPod, Group
from weavemesh.mesh.directory.model import DEVICE_LABEL, KINDS
from weavemesh.mesh.directory.names import parents_of

Blocks = tuple[IPv4Network, ...]

_NO_IPV6, _STOPPED, _NOT_OWNED = 1, 2, 4
_FLAGS: Final = 7
_OUTSIDE: Final = 8
"""Bit that is set in a name's hash if the name resolves to an address outside the mesh.

Lookups compare this bit, so such names form a separate namespace.
"""
_SERVICE: Final = 16
"""Bit that is set in the hash of a Docker or Kubernetes service name.

Lookups compare this bit, so service names form a separate namespace.
"""
_NOT_COUNTED: Final = _STOPPED | _NOT_OWNED | _SERVICE
"""The bits of the rows that are no directory entries."""
_NOTED_KINDS: Final = ("custom", *EXPORT_KINDS)
_HASH: Final = 2**64 - 32
_HOSTS_MAX: Final = 2**16
"""Maximum number of hosts in the index. Only block owners have documents, and the range has at most 4,096 blocks."""


def key_of(name: str, *, is_outside: bool = False) -> int:
    """Return the case-insensitive hash under which a name is indexed."""
    return hash(name.lower()) & _HASH | (_OUTSIDE if is_outside else 0)


def service_key(name: str, *, kind: str, project: str | None = None) -> int:
    """Return the hash under which a service name is indexed for one Compose project, or for all if `project` is None.

    `kind` keeps different uses of the same name apart, such as healthy and unhealthy containers.
    """
    return hash((kind, project, name.lower())) & _HASH | _SERVICE


def export_key(name: str, *, is_pod: bool = False) -> int:
    """Return the hash under which the DNS name of an exported Service, or of one of its pods, is indexed."""
    return service_key(name, kind="export-pod" if is_pod else "export")


def parent_key(name: str) -> int:
    """Return the hash under which the parent domain of a name is indexed. It has no address that a host must own."""
    return service_key(name, kind="parent") | _OUTSIDE


class Owners:
    """Maps each address to the peer that owns its block."""

    def __init__(self, ranges: Mapping[PeerName, Blocks]) -> None:
        self.ranges = ranges
        self._blocks = sorted((*_bounds(block), peer) for peer, blocks in ranges.items() for block in blocks)

    def of(self, address: IPv4Address) -> PeerName | None:
        """Return the peer that owns an address, or None if no peer does."""
        after = bisect_left(self._blocks, (int(address) + 1,))
        return self._blocks[after - 1][2] if after and int(address) < self._blocks[after - 1][1] else None


class KeysChange(NamedTuple):
    """The hashes of the names that a host has begun, and has ceased, to publish."""

    added: set[int]
    removed: set[int]


class HostIndex:
    """A lookup table for the names that one host publishes. Each row holds a name's hash and address, in hash order."""

    __slots__ = ("_addresses", "_bounds", "_ipv4_only", "_keys", "_kinds", "blocks", "containers", "count")

    def __init__(self, groups: Sequence[Group], blocks: Blocks, universe: IPv4Network) -> None:
        self.containers = 0
        self._kinds = Counter[str]()
        """Number of groups of each kind in `_NOTED_KINDS`, and with the label of devices."""
        self._tally(groups, 1)
        self._ipv4_only = array("I", sorted(_ipv4_only(groups)))
        """The addresses that a group lists as having no IPv6 address, once for each such group."""
        self._sort(_rows(groups, universe), blocks)

    @property
    def has_custom(self) -> bool:
        return self._kinds["custom"] > 0

    @property
    def has_devices(self) -> bool:
        return self._kinds[DEVICE_LABEL] > 0

    @property
    def has_exports(self) -> bool:
        return any(self._kinds[kind] for kind in EXPORT_KINDS)

    def change(self, *, added: Sequence[Group], removed: Sequence[Group], universe: IPv4Network) -> KeysChange:
        """Replace some of the groups. Each row comes from a single group, so the others need not be read."""
        self._tally(added, 1)
        self._tally(removed, -1)
        for address in _ipv4_only(removed):
            del self._ipv4_only[bisect_left(self._ipv4_only, address)]
        for address in _ipv4_only(added):
            insort(self._ipv4_only, address)

        rows = Counter(_rows(added, universe))
        rows.subtract(_rows(removed, universe))
        keys = {key & ~_FLAGS for (key, _), copies in rows.items() if copies}
        listed_before = set(filter(self._lists, keys))
        for (key, address), copies in rows.items():
            if copies:
                self._change_row(self._marked(key, address), address, copies)
        listed = set(filter(self._lists, keys))
        return KeysChange(added=listed - listed_before, removed=listed_before - listed)

    def _change_row(self, key: int, address: int, copies: int) -> None:
        """Insert copies of a row, or delete them if `copies` is negative."""
        at = bisect_left(self._addresses, address, bisect_left(self._keys, key), bisect_right(self._keys, key))
        if copies > 0:
            self._keys[at:at] = array("Q", [key] * copies)
            self._addresses[at:at] = array("I", [address] * copies)
        else:
            del self._keys[at : at - copies]
            del self._addresses[at : at - copies]
        if not key & _NOT_COUNTED:
            self.count += copies

    def _tally(self, groups: Sequence[Group], sign: int) -> None:
        for group in groups:
            if group.kind in ("pod", "container"):
                is_device = DEVICE_LABEL in group.labels or DEVICE_LABEL in group.more_labels
                self.containers += 0 if is_device else sign * len(group.members)
                if is_device:
                    self._kinds[DEVICE_LABEL] += sign
            elif group.kind in _NOTED_KINDS:
                self._kinds[group.kind] += sign

    def _lists(self, key: int) -> bool:
        """Return whether a row has this hash, whatever its flags."""
        return bisect_left(self._keys, key) < bisect_right(self._keys, key | _FLAGS)

    def _marked(self, key: int, address: int) -> int:
        """Return the key with the flag that says whether the host may publish a name for this address."""
        if key & _OUTSIDE or self.owns(address):
            return key & ~_NOT_OWNED
        return key | _NOT_OWNED

    def _sort(self, rows: Iterable[tuple[int, int]], blocks: Blocks) -> None:
        self.blocks = blocks
        self._bounds = array("Q", sorted(bound for block in blocks for bound in _bounds(block)))
        marked = sorted((self._marked(key, address), address) for key, address in rows)
        self._keys = array("Q", [key for key, _ in marked])
        self._addresses = array("I", [address for _, address in marked])
        self.count = len([key for key, _ in marked if not key & _NOT_COUNTED])
        """Number of directory entries that the host publishes.

        Stopped containers, service names, and entries for mesh addresses that the host does not own are not counted.
        """

    def set_blocks(self, blocks: Blocks) -> None:
        """Set the blocks that the host owns, and recheck which of its names point to addresses in those blocks."""
        if blocks != self.blocks:
            self._sort(zip(self._keys, self._addresses, strict=True), blocks)
        self.blocks = blocks

    def owns(self, address: int) -> bool:
        """Return whether the address is in one of the host's blocks."""
        return bool(bisect_right(self._bounds, address) & 1)

    def mentions(self, address: int) -> bool:
        """Return whether the address appears in the document that this index was built from."""
        return address in self._addresses

    def keys(self) -> set[int]:
        """Return the hashes of all names that the host publishes."""
        return {key & ~_FLAGS for key in self._keys}

    def has(self, key: int) -> bool:
        """Return whether the host publishes a name whose hash is `key`, even if the name's container is stopped.

        Names for mesh addresses that the host does not own are ignored.
        """
        return bisect_left(self._keys, key) < bisect_left(self._keys, key | _NOT_OWNED)

    def rows(self, key: int) -> range:
        """Return the positions in this index of the names whose hash is `key`, leaving out stopped containers."""
        return range(bisect_left(self._keys, key), bisect_left(self._keys, key | _STOPPED))

    def address(self, row: int) -> tuple[int, bool]:
        """Return the IPv4 address at position `row` of this index, and whether it has a matching IPv6 address."""
        address = self._addresses[row]
        is_ipv4_only = bisect_left(self._ipv4_only, address) < bisect_right(self._ipv4_only, address)
        return address, not (is_ipv4_only or self._keys[row] & _NO_IPV6)


class NameIndex:
    """Finds the hosts that publish a name, given the name's hash."""

    def __init__(self) -> None:
        self.hosts: dict[PeerName, HostIndex] = {}
        """Maps each host to the lookup table for the names that it publishes. Callers must not modify this mapping."""
        self._numbers: dict[PeerName, int] = {}
        self._peers: dict[int, PeerName] = {}
        self._unused: list[int] = []
        self._buckets = [array("I") for _ in range(256)]
        """A hash table from names to the hosts that publish them, stored as 256 sorted arrays.

        Eight bits of a name's hash select the array. Each item holds 16 further bits of the hash and a 16-bit host
        number.
        """

    def set(self, peer: PeerName, index: HostIndex | None) -> None:
        """Replace the names of a host, or remove the host if `index` is None."""
        before = self.hosts.pop(peer, None)
        if before is None:
            self._numbers[peer] = self._unused.pop() if self._unused else len(self._numbers)
        number = self._numbers[peer]
        assert number < _HOSTS_MAX
        old, new = (set[int]() if version is None else version.keys() for version in (before, index))
        self.change(peer, KeysChange(added=new - old, removed=old - new))
        if index is None:
            self._unused.append(self._numbers.pop(peer))
            self._peers.pop(number, None)
        else:
            self.hosts[peer], self._peers[number] = index, peer

    def change(self, peer: PeerName, keys: KeysChange) -> None:
        """Follow a change of a host's `HostIndex`."""
        number = self._numbers[peer]
        for key in keys.removed:
            bucket, first = self._place(key)
            del bucket[bisect_left(bucket, first + number)]
        for key in keys.added:
            bucket, first = self._place(key)
            insort(bucket, first + number)

    def candidates(self, key: int) -> list[PeerName]:
        """Return the hosts that publish a name whose hash is `key`. A collision occasionally adds one that does not."""
        bucket, first = self._place(key)
        items = bucket[bisect_left(bucket, first) : bisect_left(bucket, first + _HOSTS_MAX)]
        return [self._peers[item - first] for item in dict.fromkeys(items)]

    def _place(self, key: int) -> tuple["array[int]", int]:
        """Return the sorted array in which the name hash `key` is stored, and the lowest value that it can have there.

        Each host that publishes the name is stored as that value plus the host's number.
        """
        return self._buckets[key >> 3 & 0xFF], key >> 16 & 0xFFFF0000


def without_ipv6(groups: Iterable[Group]) -> set[int]:
    """Return the IPv4 addresses of the hosts, pods and containers in `groups` that have no IPv6 address.

    A user-added name that points to one of them has no IPv6 address either.
    """
    return set(_ipv4_only(groups))


def _ipv4_only(groups: Iterable[Group]) -> list[int]:
    return [address for group in groups if not group.has_ipv6 for address, _ in group.members]


def _rows(groups: Iterable[Group], universe: IPv4Network) -> Iterator[tuple[int, int]]:
    """Yield the key and the address of each name in the groups, and of the domains above these names."""
    mesh = range(*_bounds(universe))
    for group in groups:
        if group.kind in EXPORT_KINDS:
            exported = list(group.exported())
            yield from _export_rows(exported, has_ipv6=group.kind != EXPORT_KINDS[0])
            names = [name for pod in exported for name in pod.services]
        else:
            yield from _member_rows(group, mesh)
            names = [name for _, name in group.members]
        for parent in parents_of(names):
            yield parent_key(parent), 0


def _export_rows(pods: Iterable[ExportedPod], *, has_ipv6: bool) -> Iterator[tuple[int, int]]:
    flags = 0 if has_ipv6 else _NO_IPV6
    for pod in pods:
        yield from ((export_key(name) | flags, pod.address) for name in pod.services)
        yield from ((export_key(name, is_pod=True) | flags, pod.address) for name in pod.names)


def _member_rows(group: Group, mesh: range) -> Iterator[tuple[int, int]]:
    if group.kind in SERVICE_KINDS:
        for address, name in group.members:
            yield from ((key, address) for key in _service_keys(group, name))
    elif group.kind == PROJECT_KIND:
        for address, name in group.members:
            yield service_key(name, kind=PROJECT_KIND, project=group.namespace), address
    elif group.kind in KINDS or group.kind == STOPPED:
        flags = _STOPPED if group.kind == STOPPED else 0
        for address, name in group.members:
            if address in mesh:
                yield key_of(name) | flags, address
            elif group.kind == "custom":
                yield key_of(name, is_outside=True), address


def _service_keys(group: Group, name: str) -> Iterator[int]:
    yield service_key(name, kind=group.kind)
    yield service_key(name, kind=group.kind, project=group.namespace)
    if group.namespace:
        yield service_key(f"{group.namespace}-{name}", kind=group.kind)


def _bounds(block: IPv4Network) -> tuple[int, int]:
    first = int(block.network_address)
    return first, first + (1 << 32 - block.prefixlen)
