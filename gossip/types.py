"""Basic types that are shared by the caller and all components of `Mesh`."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NewType

from msgspec import Struct

PeerName = NewType("PeerName", str)
"""The permanent name of a peer: 16 lower-case base32 characters (RFC 4648), derived from the hash of its identity key.
"""

LinkId = NewType("LinkId", int)
"""The identifier of a link. The caller assigns it and never reuses it."""

Target = NewType("Target", str)
"""An address to dial, as "host:port"."""

PEER_NAME_PATTERN = r"^[a-z2-7]{16}\Z"
"""Regular expression for a peer name: 80 bits in base32."""


def is_peer_name(text: str) -> bool:
    """Return whether `text` is a valid peer name.

    >>> is_peer_name("abcdefghij234567"), is_peer_name("host1")
    (True, False)
    """
    return re.match(PEER_NAME_PATTERN, text) is not None


class Reason(Struct, frozen=True):
    """The reason why a dial failed or a link ended. If the agent supplies the reason, `Mesh` reports it unchanged in
    the status of the target or peer.
    """

    sentence: str
    """Printable explanation, worded to follow "host:port: ". It may quote text from the remote peer."""
    remedy: str = ""
    """Suggested fix, or empty if the code that displays the reason should choose one. It never contains text from a
    peer.
    """
    code: str = ""
    """The problem code that is shown to users together with `remedy`. It is empty whenever `remedy` is."""

    def __str__(self) -> str:
        return f"{self.sentence}; {self.remedy}" if self.remedy else self.sentence


class MeshOptions(Struct, frozen=True, kw_only=True):
    dial_addresses: Callable[[PeerName, bytes], tuple[Target, ...]]
    """Callback that returns the addresses at which to dial a peer, most promising first. It takes the peer's name and
    the encoded keys, endpoints and names from the peer's record, and must tolerate malformed bytes.
    """
    stated_time: Callable[[PeerName, bytes, bytes], float] = lambda *_: 0.0
    """Callback that returns when a peer was last active, by that peer's own clock. It takes the peer's name and the
    encoded `summary` and `addresses` fields of its record, and must tolerate malformed bytes.

    If too many peers own no addresses, the records of the least recently active are evicted.
    """
    document_weight: Callable[[bytes], int] = len
    """Callback that estimates the memory in bytes that a document's content needs, including everything the caller
    derives from it. The result is also used to estimate CPU cost. It must accept arbitrary bytes.
    """
    assess_document: Callable[[PeerName, bytes], tuple[int, float]] | None = None
    """Callback for a caller that reads only the difference between two versions of a document. It takes a peer's name
    and the content of its new version, which may be arbitrary bytes. It returns the content's `document_weight`, and
    the CPU time in microseconds that the caller will need for it. If None, that time is estimated from the weight.
    """
    discovery: bool = True
    """Whether to dial known peers automatically. If False, only the targets are dialled."""
