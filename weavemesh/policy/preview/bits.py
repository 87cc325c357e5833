"""Treats integers as sets of small numbers, because Python intersects those in nanoseconds."""

from collections.abc import Iterable, Iterator
from functools import reduce
from operator import or_


def union(sets: Iterable[int]) -> int:
    return reduce(or_, sets, 0)


def lowest(numbers: int) -> int:
    """Return the lowest number of a set that is not empty."""
    return (numbers & -numbers).bit_length() - 1


def each(numbers: int) -> Iterator[int]:
    """Yield the numbers of a set in ascending order.

    >>> [*each(0b1010)]
    [1, 3]
    """
    while numbers:
        yield lowest(numbers)
        numbers &= numbers - 1
