"""Status types for kubelet forwarding."""

from msgspec import Struct


class ForwardedKubelet(Struct, frozen=True, kw_only=True):
    """A kubelet that this node reaches through the mesh, although `--node-network` does not carry its address."""

    node: str
    address: str
    """The node's InternalIP address, to which clients connect."""
    mesh_address: str
    """The node's mesh address, to which the connections are redirected."""
