"""Treats integers as sets of small numbers, because Python intersects those in nanoseconds."""

import re
from collections.abc import Iterable, Iterator
from functools import reduce
from operator import or_
from typing import Final

_FEW: Final = 32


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
    # Each operation copies the whole integer, so many numbers are found faster in its digits.
    if numbers.bit_count() > _FEW:
        yield from (digit.start() for digit in re.finditer("1", f"{numbers:b}"[::-1]))
        return
    while numbers:
        yield lowest(numbers)
        numbers &= numbers - 1
