"""The small types that the caller and all parts of `Mesh` share."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NewType

from msgspec import Struct

PeerName = NewType("PeerName", str)
"""The permanent name of a peer: 16 characters of lower-case base32 (RFC 4648), from the hash of its identity key."""

LinkId = NewType("LinkId", int)
"""The number of a link. The caller uses each number only once."""

Target = NewType("Target", str)
"""An address to dial, as "host:port"."""

PEER_NAME_PATTERN = r"^[a-z2-7]{16}\Z"
"""80 bits in base32."""


def is_peer_name(text: str) -> bool:
    """Return whether `text` is a valid peer name.

    >>> is_peer_name("abcdefghij234567"), is_peer_name("host1")
    (True, False)
    """
    return re.match(PEER_NAME_PATTERN, text) is not None


class Reason(Struct, frozen=True):
    """Why a dial has failed or a link has ended. The caller gets its own reasons back unchanged."""

    sentence: str
    """It fits after "host:port: ". It is printable, and may quote the peer."""
    remedy: str = ""
    """Empty if it depends on where the reason is shown. It never comes from a peer."""
    code: str = ""
    """The caller's name for the kind of problem; empty if there is no remedy."""

    def __str__(self) -> str:
        return f"{self.sentence}; {self.remedy}" if self.remedy else self.sentence


class MeshOptions(Struct, frozen=True, kw_only=True):
    dial_addresses: Callable[[PeerName, bytes], tuple[Target, ...]]
    """(peer, its summary) → the addresses at which to dial it, the most probable first. It must accept any bytes as
    summary.
    """
    stated_time: Callable[[PeerName, bytes, bytes], float] = lambda *_: 0.0
    """(peer, its summary, its addresses) → when it was last active, by its own clock. Of too many peers without
    addresses, the earliest are forgotten. It must accept any bytes.
    """
    document_weight: Callable[[bytes], int] = len
    """The content of a document → how many bytes of memory it needs, with all that the caller makes of it. It also
    stands for the work that the document causes. It must accept any bytes.
    """
    discovery: bool = True
    """False: dial only targets, never other known peers."""
