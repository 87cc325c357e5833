"""Defines one end of a connection as the evaluator sees it. Commands import this, so it must load quickly."""

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry, Labels


class Endpoint(Struct, frozen=True):
    """The client or the server of a connection."""

    address: IPAddress
    entry: Entry | None = None
    """Directory entry for the address. None if the address is outside the mesh or no entry is published yet."""
    is_mesh: bool = False
    """True if the address is in the mesh's range."""
    names: tuple[str, ...] = ()
    """DNS names that local pods have resolved to the address, most recent first."""
    is_resolver: bool = False
    """True if the address belongs to the mesh's DNS server or to one of the host's resolvers."""
    node: str | None = None
    """Name of the node of this host's cluster that has the address, in the mesh or outside it."""
    node_labels: Labels = {}
    """The labels by which advice selects the nodes, if the endpoint is one. If empty, it selects all nodes."""
    mesh_addresses: tuple[IPAddress, ...] = ()
    """The IPv4 and the IPv6 address of a host, pod or container in the mesh, if it has both."""
    owner: PeerName | None = None
    """The host that has published the directory entry."""
    has_unique_name: bool = False
    """True if the endpoint is a host, and no other host has its name."""
    is_node: bool = False
    """True if `owner` is a Kubernetes node, of any cluster."""

    @property
    def is_host(self) -> bool:
        return self.entry is not None and self.entry.kind == "host"

    @property
    def is_unknown(self) -> bool:
        """Whether the endpoint may be a pod whose labels are not known yet."""
        return self.is_mesh if self.entry is None else not self.entry.is_described

    @property
    def is_device(self) -> bool:
        """Whether the endpoint is a laptop or phone."""
        return self.entry is not None and DEVICE_LABEL in self.entry.labels

    @property
    def display_name(self) -> str:
        """The endpoint's name for messages, or its address if it has no directory entry."""
        return str(self.address) if self.entry is None else self.entry.display_name
