"""Carries results over from one version of the policies to the next. This module does no I/O."""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


def memoized(compute: Callable[[K], V], keys: Iterable[K], *, before: Mapping[K, V]) -> dict[K, V]:
    """Map each key to `compute(key)`, which is called only for the keys that `before` lacks.

    Unlike a cache of a fixed size, the result never lacks a current key, and never keeps an obsolete one.

    >>> memoized(str.upper, "bc", before={"a": "A", "b": "kept"})
    {'b': 'kept', 'c': 'C'}
    """
    return {key: before[key] if key in before else compute(key) for key in keys}
