"""Status types for the addresses of other nodes."""

from msgspec import Struct


class TunnelledNode(Struct, frozen=True, kw_only=True):
    """An address of another node that this node reaches only through the mesh."""

    node: str | None
    """None if several nodes claim the address."""
    address: str
    peer: str | None
    """The ID of the node's agent. None if it has none, so that packets are dropped."""
