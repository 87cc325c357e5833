"""The expressions of nftables, of which the parts of rules consist. Pure."""

import sys
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

REGISTER: Final = 8
"""Number of the first 4-byte register. The expressions below work on it."""
EQUAL, NOT_EQUAL, AT_MOST, GREATER, AT_LEAST = 0, 1, 3, 4, 5


class Expression(Struct, frozen=True):
    """One expression of nftables."""

    name: str
    attributes: Mapping[str, Any] = {}

    def __hash__(self) -> int:
        return hash(repr(self))


def data(content: bytes) -> dict[str, Any]:
    """A constant, as the value of an attribute."""
    return {"attrs": [("NFTA_DATA_VALUE", content)]}


def number(value: int) -> bytes:
    """A number as the kernel keeps it."""
    return value.to_bytes(4, sys.byteorder)


def constant(content: bytes) -> Expression:
    """Load a constant."""
    return Expression("immediate", {"DREG": REGISTER, "DATA": data(content)})


def load(name: str, key: int) -> Expression:
    """Load what is known about the packet: `meta`, `ct`, `rt` or `socket`."""
    return Expression(name, {"DREG": REGISTER, "KEY": key})


def compare(content: bytes, operation: int = EQUAL) -> Expression:
    """End the rule unless the comparison holds."""
    return Expression("cmp", {"SREG": REGISTER, "OP": operation, "DATA": data(content)})


def masked(mask: bytes) -> Expression:
    """Keep only these bits."""
    masks = {"MASK": data(mask), "XOR": data(bytes(len(mask)))}
    return Expression("bitwise", {"SREG": REGISTER, "DREG": REGISTER, "LEN": len(mask), **masks})


def lookup(name: str, *, is_map: bool = True, register: int = REGISTER) -> Expression:
    """End the rule unless the set or map has the key. Register 0 takes the value of a map as the verdict."""
    return Expression("lookup", {"SET": name, "SREG": REGISTER, **({"DREG": register} if is_map else {})})
