"""Stores what this node knows of the other nodes, so that a restart without the API server changes no route."""

from collections.abc import Mapping

from msgspec import Struct

from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import NodePeer


class Saved(Struct, frozen=True, kw_only=True):
    nodes: Mapping[str, NodeAddresses]
    peers: Mapping[str, NodePeer] = {}
    """The peer that is confirmed to run on each node."""
    holders: Mapping[str, str] = {}
    """For each address, the name of the node that claimed it first."""
    api_servers: tuple[str, ...] = ()
    """Where the agent reaches the API server, each as ADDRESS:PORT."""
