"""Stores the set elements of an nftables table compactly, and diffs them between tables. This module does no I/O.

A table may have a million elements, so each is packed into one integer: the number of its set, an IPv4 address, and a
port (0 for none). Elements are partitioned into groups. When two versions of a table are compared, any group object
that they share is skipped.
"""

from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from itertools import filterfalse, groupby
from typing import Any, Final

Group = Sequence[int]
"""A sorted batch of nftables set elements. Each is an integer that packs the ID of its set, an IPv4 address and a port.

No element occurs twice, neither in one batch nor in two batches of the same table.
"""

_SET_SHIFT: Final = 48
_ADDRESS_SHIFT: Final = 16
_KEY_MASK: Final = (1 << _SET_SHIFT) - 1


def element(number: int, address: int = 0, *, port: int = 0) -> int:
    """Pack an element of an nftables set into one integer: the set's ID (`number`), an IPv4 address and a port."""
    return number << _SET_SHIFT | address << _ADDRESS_SHIFT | port


def set_of(element: int) -> int:
    """Return the ID of the nftables set from an integer that packs a set ID, an IPv4 address and a port."""
    return element >> _SET_SHIFT


def address_of(element: int) -> int:
    """Return the IPv4 address, as an integer, from an integer that packs an nftables set ID, an address and a port."""
    return (element & _KEY_MASK) >> _ADDRESS_SHIFT


def group_of(elements: Iterable[int]) -> Group:
    """Return integer-encoded elements of nftables sets as a compact, sorted sequence without repetitions.

    Each element takes 8 bytes, unless one of them has a set ID that does not fit into 16 bits.
    """
    ordered = [member for member, _ in groupby(sorted(elements))]
    return tuple(ordered) if ordered and ordered[-1] >> 64 else array("Q", ordered)


def at_addresses(group: Group, addresses: Set[int]) -> set[int]:
    """Return the elements of `group` that have one of these IPv4 addresses."""
    if not addresses:
        return set()
    return {member for member in group if (member & _KEY_MASK) >> _ADDRESS_SHIFT in addresses}


def without_sets(group: Group, numbers: Set[int]) -> Group:
    """Return a group without the elements of these sets. It is `group` if that has none of them."""
    kept = [member for member in group if member >> _SET_SHIFT not in numbers] if numbers else group
    return group if len(kept) == len(group) else group_of(kept)


def with_changes(group: Group, *, removed: Set[int], added: Sequence[int]) -> Group:
    """Return a group without the elements `removed`, and then with those `added`. It is `group` if both are empty."""
    if not removed and not added:
        return group
    return group_of([*filterfalse(removed.__contains__, group), *added])


def packed(keys: Iterable[int], *, has_port: bool) -> Iterator[bytes]:
    """Encode nftables set keys in network byte order, with each field padded to 4 bytes.

    Each key is an integer that packs an IPv4 address and a port. The port is omitted unless `has_port` is true.
    """
    if has_port:
        return ((key << 16).to_bytes(8) for key in keys)
    return ((key >> _ADDRESS_SHIFT).to_bytes(4) for key in keys)


def keys_of(groups: Mapping[Any, Group], numbers: Iterable[int]) -> dict[int, Sequence[int]]:
    """Map each nftables set ID in `numbers` to the keys of that set, as integers that pack an address and a port.

    `groups` holds the elements of all of a table's sets, in sorted batches.
    """
    keys = {number: array("Q") for number in numbers}
    for group in groups.values() if keys else ():
        # If this batch has few elements, scanning it is faster than two binary searches for each requested nftables
        # set.
        if 8 * len(keys) > len(group):
            for member in group:
                if (set_keys := keys.get(member >> _SET_SHIFT)) is not None:
                    set_keys.append(member & _KEY_MASK)
            continue
        for number, set_keys in keys.items():
            part = group[bisect_left(group, element(number)) : bisect_left(group, element(number + 1))]
            set_keys.extend(map(_KEY_MASK.__and__, part))
    return dict(keys)


def missing(
    wanted: Mapping[Any, Group], present: Mapping[Any, Group], numbers: Mapping[int, int]
) -> Mapping[int, Sequence[int]]:
    """Compare the set elements of two nftables tables, and return those that `wanted` has and `present` lacks.

    `numbers` maps the ID of each set to compare in `present` to its ID in `wanted`. The result maps set IDs in `wanted`
    to the missing keys, each of which packs an address and a port.
    """
    compared = set(numbers.values())
    added: dict[int, array[int]] = defaultdict(lambda: array("Q"))
    removed: dict[int, array[int]] = defaultdict(lambda: array("Q"))
    for new, old in _changed_groups(wanted, present, numbers):
        for keys, elements in zip((added, removed), _differences(new, old), strict=True):
            for element in elements:
                if (number := element >> _SET_SHIFT) in compared:
                    keys[number].append(element & _KEY_MASK)
    # A set element that has only moved from one of the table's batches to another is not missing.
    moved = {number: array("Q", set(added[number]).difference(removed[number])) for number in added.keys() & removed}
    return {**added, **moved}


def _changed_groups(
    wanted: Mapping[Any, Group], present: Mapping[Any, Group], numbers: Mapping[int, int]
) -> Iterator[tuple[Group, Group]]:
    """Yield both versions of each group that may differ, with the set IDs of `wanted`. See `missing`."""
    is_renumbered = any(before != after for before, after in numbers.items())
    for name, old in present.items():
        new = wanted.get(name, ())
        if is_renumbered:
            compared = (member for member in old if set_of(member) in numbers)
            yield new, group_of(numbers[set_of(member)] << _SET_SHIFT | member & _KEY_MASK for member in compared)
        elif new is not old and new != old:
            yield new, old
    for name in filterfalse(present.__contains__, wanted):
        yield wanted[name], ()


def _differences(new: Group, old: Group) -> tuple[list[int], list[int]]:
    """Return the elements that only `new` has, and those that only `old` has.

    Python's sets take two to five times as long, because most elements have the same low bits and therefore collide.
    """
    only_new: list[int] = []
    only_old: list[int] = []
    remaining = iter(old)
    candidate = next(remaining, None)
    for member in new:
        while candidate is not None and candidate < member:
            only_old.append(candidate)
            candidate = next(remaining, None)
        if candidate == member:
            candidate = next(remaining, None)
        else:
            only_new.append(member)
    if candidate is not None:
        only_old += (candidate, *remaining)
    return only_new, only_old
