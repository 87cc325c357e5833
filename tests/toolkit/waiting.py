"""Waits for conditions whose change nobody reports, with a generous deadline."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

DEADLINE_S: Final = 60.0
_PAUSE_S: Final = 0.005
_TURNS: Final = 20


async def until(condition: Callable[[], object]) -> None:
    """Return when the condition holds. TimeoutError."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(_PAUSE_S)


async def let_tasks_run() -> None:
    """Give the event loop enough turns for all work that waits for no timer and no thread."""
    for _ in range(_TURNS):
        await asyncio.sleep(0)


def block_until(condition: Callable[[], object]) -> None:
    """Return when a condition that other threads change holds. Raises TimeoutError."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(_PAUSE_S)


def block_for_rounds(count: Callable[[], int]) -> None:
    """Return when another thread has done a whole round of its loop. `count` returns how many rounds it has begun.

    A test that expects nothing to happen cannot wait for a condition, and a sleep proves nothing on a busy machine.
    """
    before = count()
    block_until(lambda: count() >= before + 2)
