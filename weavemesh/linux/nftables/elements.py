"""The elements of all sets of a table of nftables, and the differences between two tables. Pure.

There may be a million elements. So each is one integer: the number of its set, an IPv4 address, and a port or 0. They
are kept in groups. If a table changes, only groups that are other objects are compared.
"""

from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

Group = Sequence[int]
"""Elements in ascending order. No element is in two groups of a table."""

_SET_SHIFT: Final = 48
_ADDRESS_SHIFT: Final = 16
_KEY_MASK: Final = (1 << _SET_SHIFT) - 1


def element(number: int, address: int = 0, *, port: int = 0) -> int:
    """An element of the set with this number."""
    return number << _SET_SHIFT | address << _ADDRESS_SHIFT | port


def set_of(element: int) -> int:
    """The number of an element's set."""
    return element >> _SET_SHIFT


def address_of(element: int) -> int:
    """The address of an element."""
    return (element & _KEY_MASK) >> _ADDRESS_SHIFT


def group_of(elements: Iterable[int]) -> Group:
    """These elements as a group. Each needs 8 bytes, unless there are more than 65,536 sets."""
    ordered = sorted(elements)
    return tuple(ordered) if ordered and ordered[-1] >> 64 else array("Q", ordered)


def packed(keys: Iterable[int], *, has_port: bool) -> Iterator[bytes]:
    """Keys as in packets, with each field padded to 4 bytes. A key is an element without the number of its set."""
    if has_port:
        return ((key << 16).to_bytes(8) for key in keys)
    return ((key >> _ADDRESS_SHIFT).to_bytes(4) for key in keys)


def keys_of(groups: Mapping[Any, Group], numbers: Iterable[int]) -> dict[int, Sequence[int]]:
    """The keys in each of these sets."""
    keys = {number: array("Q") for number in numbers}
    for group in groups.values() if keys else ():
        if 8 * len(keys) > len(group):  # two searches for each set would take longer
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
    """The keys that `wanted` has and `present` lacks, by the number of their set in `wanted`.

    Only the sets in `numbers` are compared. It has the number in `wanted` for each number in `present`.
    """
    is_renumbered = any(before != after for before, after in numbers.items())
    compared = set(numbers.values())
    added: dict[int, array[int]] = defaultdict(lambda: array("Q"))
    removed: dict[int, array[int]] = defaultdict(lambda: array("Q"))
    for name in wanted.keys() | present.keys():
        new, old = wanted.get(name, ()), present.get(name, ())
        if is_renumbered:
            old = [
                numbers[set_of(element)] << _SET_SHIFT | element & _KEY_MASK
                for element in old
                if set_of(element) in numbers
            ]
        elif new is old or new == old:
            continue
        new_ones, old_ones = set(new), set(old)
        for keys, elements in ((added, new_ones - old_ones), (removed, old_ones - new_ones)):
            for element in elements:
                if (number := element >> _SET_SHIFT) in compared:
                    keys[number].append(element & _KEY_MASK)
    # An element can have moved to another group.
    moved = {number: array("Q", set(added[number]).difference(removed[number])) for number in added.keys() & removed}
    return {**added, **moved}
