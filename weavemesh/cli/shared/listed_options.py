"""Lets `weavemesh set` read options in the forms in which it prints them, such as `mtu 1380`."""

from collections import deque
from collections.abc import Collection, Sequence
from typing import Final

from weavemesh.config.options import NO, TYPES, YES, flag_of

_TYPES: Final = {flag_of(name).removeprefix("--"): kind for name, kind in TYPES.items()}
"""The type of each option's value, by the name that `set` lists."""


def with_dashes(words: Sequence[str], *, with_value: Collection[str]) -> list[str]:
    """Rewrite the arguments of `set` for the parser. `with_value` has the options that take the next word as a value.

    A name without a value is left for the parser to refuse. Otherwise `--unset mtu no-dns` would turn DNS off.

    >>> with_dashes(["mtu", "1380", "no-dns=yes", "--unset", "--port"], with_value=["--unset"])
    ['--mtu=1380', '--no-dns', '--unset=--port']
    """
    remaining = deque(words)
    rewritten = []
    while remaining:
        word = remaining.popleft()
        name, has_value, value = word.partition("=")
        if word == "--unset" and remaining and remaining[0].removeprefix("--") in _TYPES:
            rewritten.append(f"--unset={remaining.popleft()}")
        elif word in with_value and remaining:
            rewritten += [word, remaining.popleft()]
        elif name in _TYPES and has_value:
            rewritten += _as_options(name, value)
        elif name in _TYPES and (values := _take_values(remaining, is_list=_TYPES[name] not in (str, bool))):
            rewritten += _as_options(name, " ".join(values))
        else:
            rewritten.append(word)
    return rewritten


def _take_values(remaining: deque[str], *, is_list: bool) -> list[str]:
    """Remove and return the next word, or for a list all words up to the next option."""
    values: list[str] = []
    while remaining and (is_list or not values):
        if remaining[0].startswith("-") or remaining[0].partition("=")[0] in _TYPES:
            break
        values.append(remaining.popleft())
    return values


def _as_options(name: str, value: str) -> list[str]:
    if _TYPES[name] is bool and value.lower() in YES:
        return [f"--{name}"]
    if _TYPES[name] is bool and value.lower() in NO:
        return [f"--unset={name}"]
    if _TYPES[name] in (str, bool) or not value.strip():
        return [f"--{name}={value}"]
    return [f"--{name}={part}" for part in value.split()]
