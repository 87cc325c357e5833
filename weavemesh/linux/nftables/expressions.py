"""Low-level nftables expressions, from which matches and statements are built. This module does no I/O."""

import sys
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct, msgpack

REGISTER: Final = 8
"""Number of the first 32-bit nftables register, which the expressions in this module use by default."""
EQUAL, NOT_EQUAL, AT_MOST, GREATER, AT_LEAST = 0, 1, 3, 4, 5


class Expression(Struct, frozen=True):
    """An nftables expression with its netlink attributes."""

    name: str
    attributes: Mapping[str, Any] = {}

    def __hash__(self) -> int:
        # Each rule that is compiled or written is hashed, and `repr` takes several times as long.
        return hash(msgpack.encode(self, enc_hook=repr))


def data(content: bytes) -> dict[str, Any]:
    """Wrap constant bytes as the value of a netlink data attribute."""
    return {"attrs": [("NFTA_DATA_VALUE", content)]}


def number(value: int) -> bytes:
    """Encode a 32-bit integer in host byte order."""
    return value.to_bytes(4, sys.byteorder)


def constant(content: bytes) -> Expression:
    """Return an expression that loads a constant into the register."""
    return Expression("immediate", {"DREG": REGISTER, "DATA": data(content)})


def load(name: str, key: int) -> Expression:
    """Return an expression that loads packet metadata into the register. `name` is `meta`, `ct`, `rt` or `socket`."""
    return Expression(name, {"DREG": REGISTER, "KEY": key})


def compare(content: bytes, operation: int = EQUAL) -> Expression:
    """Return an expression that compares the register with `content`, and ends the rule if the comparison fails."""
    return Expression("cmp", {"SREG": REGISTER, "OP": operation, "DATA": data(content)})


def masked(mask: bytes) -> Expression:
    """Return an expression that ANDs the register with `mask`."""
    masks = {"MASK": data(mask), "XOR": data(bytes(len(mask)))}
    return Expression("bitwise", {"SREG": REGISTER, "DREG": REGISTER, "LEN": len(mask), **masks})


def lookup(name: str, *, is_map: bool = True, register: int = REGISTER) -> Expression:
    """Return an expression that looks up the register in a set or map, and ends the rule if the key is missing.

    A map's value is stored in `register`. Register 0 is the verdict register.
    """
    return Expression("lookup", {"SET": name, "SREG": REGISTER, **({"DREG": register} if is_map else {})})
