"""Types for the names of peers, links and targets."""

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
