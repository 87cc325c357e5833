"""Stores this host's mirrors in the state directory."""

from collections.abc import Iterable

from msgspec import Struct

from gossip import PeerName
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory
from weavemesh.operations.mirror.requests import Port


class Mirror(Struct, frozen=True):
    """A mirror that copies the packets of a pod on this host to a collector."""

    pod: str
    """The pod's display name (`Entry.display_name`) in the mesh directory. A pod has at most one mirror."""
    collector: str
    """The display name (`Entry.display_name`) of the pod or host that receives the mirrored packets."""
    host: PeerName
    """The host to which the mirrored packets are sent. A pod on another host receives none, even if it also has the
    name in `collector`.
    """
    port: Port | None = None
    """Restricts mirroring to packets with this source or destination port. None mirrors all packets."""


def read(folder: StateDirectory) -> tuple[Mirror, ...]:
    """Load the stored mirrors. Raises UserError if the file exists but cannot be read or decoded."""
    return folder.load(state_files.MIRRORS, tuple[Mirror, ...]) or ()


def encode(mirrors: Iterable[Mirror]) -> bytes:
    """Serialize the mirrors for `write`. The result is empty if there are no mirrors."""
    listed = sorted(mirrors, key=lambda mirror: mirror.pod)
    return state_files.MIRRORS.encode(listed) if listed else b""


def write(folder: StateDirectory, content: bytes) -> None:
    """Store the encoded mirrors, blocking until they are on disk. Raises UserError if the write fails.

    If `content` is empty, the file is removed instead, which succeeds even on a full disk.
    """
    if content:
        folder.write(state_files.MIRRORS, content)
    else:
        folder.remove(state_files.MIRRORS)
