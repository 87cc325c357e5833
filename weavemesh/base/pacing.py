"""Lets a long loop share the event loop with other tasks, such as the DNS server."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from typing import Final, TypeVar

T = TypeVar("T")

SLICE_S: Final = 0.001
"""How long the loop runs at a time. Another task waits this long at each of its own awaits."""


async def paced(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let other tasks run whenever making and using them has taken SLICE_S."""
    deadline = time.perf_counter() + SLICE_S
    for item in items:
        yield item
        if time.perf_counter() >= deadline:
            await asyncio.sleep(0)
            deadline = time.perf_counter() + SLICE_S
