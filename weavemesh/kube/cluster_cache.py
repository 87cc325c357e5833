"""Caches what a node's agent knows about its cluster, so that the agent can restart while the API server is down.

Only an agent that has joined the mesh writes the cache file, so a node that has the file takes no part in electing the
peer that creates the mesh.
"""

from pathlib import Path

import msgspec

from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory, write_file
from weavemesh.kube.decisions import TARGETS_MAX
from weavemesh.kube.endpoints import advertisable, dialable
from weavemesh.mesh.peers.summary import ENDPOINTS_MAX


class ClusterCache(msgspec.Struct, frozen=True, kw_only=True):
    """The last known state of the cluster."""

    cluster: str
    """The ID by which peers identify the cluster, as chosen by `weavemesh.kube.decisions.agreed_cluster`."""
    founder: str
    """The name of the node that was elected to create the cluster's mesh."""
    targets: tuple[str, ...]
    """The addresses that this node dials to open control links to other nodes."""
    advertised: tuple[str, ...]
    """This node's endpoints that are known only to Kubernetes, such as external IPs that are not on any interface."""
    place: str | None = None
    """The region and zone of this node, or None if it has no topology labels."""
    cluster_uid: str = ""
    """The UID of the kube-system namespace. It is empty in a file that 0.3.0 or earlier has stored, because those
    releases save neither this field nor `ca_digest`.
    """
    ca_digest: str = ""
    """A hash of the cluster's CA certificates. A change hints at a different cluster, even while the API server is
    down.
    """

    def save(self, state_dir: Path) -> None:
        """Write the cache file durably. Raises UserError if it cannot be written."""
        write_file(state_dir, state_files.KUBERNETES, state_files.KUBERNETES.encode(self))


def load_cache(folder: StateDirectory) -> ClusterCache | None:
    """Return the cached state, or None if the file is missing or damaged beyond repair.

    Raises NewerState if a newer release wrote it.
    """
    cache = folder.load(state_files.KUBERNETES, ClusterCache)
    if cache is None:
        return None
    # Releases up to 0.7.0 stored endpoints unchecked. An invalid one would fail each start, and only an agent that has
    # started replaces the file.
    targets = dialable(cache.targets, at_most=TARGETS_MAX * ENDPOINTS_MAX).valid
    return msgspec.structs.replace(cache, targets=targets, advertised=advertisable(cache.advertised).valid)
