"""The mirrors of this host as its state folder has them."""

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec import Struct

from gossip import PeerName
from weavemesh.base.errors import NewerState
from weavemesh.base.state_folder import StateFolder
from weavemesh.mirror.requests import Port

FILE: Final = "mirrors"


class Mirror(Struct, frozen=True):
    """The packets of a pod of this host are copied to a collector."""

    pod: str
    """Its title in the directory. A pod has at most one mirror."""
    collector: str
    """Likewise."""
    host: PeerName
    """The collector's host. Another host that publishes the same name gets no copies."""
    port: Port | None = None
    """Only packets from or to this port are copied."""


def read(folder: StateFolder) -> tuple[Mirror, ...]:
    """UserError if the file cannot be used."""
    content = folder.read(FILE)
    try:
        return msgspec.msgpack.decode(content, type=tuple[Mirror, ...]) if content else ()
    except msgspec.DecodeError as error:
        raise NewerState(folder.path / FILE, error, otherwise="remove it, and start the mirrors again") from error


def write(folder: StateFolder, mirrors: Iterable[Mirror]) -> None:
    """Blocks. UserError."""
    folder.write(FILE, msgspec.msgpack.encode(tuple(mirrors)))
