"""Detects whether a node's state directory comes from another cluster.

`kubeadm reset` and similar tools leave the directory behind. The directory therefore stores the UID of the kube-system
namespace, which identifies a cluster even after etcd is restored. A directory that was stored by release 0.3.0 or
earlier, or outside Kubernetes, lacks this UID, and is compared with the founder record and the nodes' annotations
instead. When in doubt, the directory is assumed to belong to this cluster.
"""

import hashlib
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from ipam_crdt import SnapshotCorrupt
from ipam_crdt.snapshot import read_snapshot
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory
from weavemesh.kube import cluster_cache
from weavemesh.kube.cluster_api import SYSTEM_NAMESPACE, Cluster, ClusterError, Forbidden, Missing, jittered
from weavemesh.kube.cluster_cache import ClusterCache
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import PEER, RING, Node

CA_FILE: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt")
RETRY_S: Final = 2.0
NEW_CA_WAIT_S: Final = 120.0
"""Maximum time that startup waits for the API server after the cluster's CA has changed.

A new CA suggests a new cluster, where the API server is unreachable until kube-proxy has started. However, the existing
cluster may simply have rotated its CA, so an unreachable API server must not block startup forever.
"""


class StoredState(Struct, frozen=True, kw_only=True):
    """The peer name, ring ID and cached cluster details in a state directory, which reveal the cluster it came from."""

    peer: str
    ring: str | None = None
    """The ID of the address ring, or None if there is no readable ring."""
    cache: ClusterCache | None = None
    cached_at: float | None = None
    """The Unix time at which the cluster cache was written, or None if there is no cache."""


class SystemNamespace(Struct, frozen=True, rename="camel"):
    """The metadata of the kube-system namespace, which is created with the cluster and cannot be deleted."""

    uid: str = ""
    creation_timestamp: datetime | None = None


class _Namespace(Struct):
    metadata: SystemNamespace


def read_stored_state(folder: StateDirectory, *, peer: str) -> StoredState:
    """Read the state directory. Raises UserError if it is unreadable or was written by a newer release."""
    cache, ring = cluster_cache.load_cache(folder), None
    # A corrupt ring can be ignored at this point, because the agent reports it when it starts.
    with suppress(SnapshotCorrupt):
        ring = read_snapshot(folder.read(state_files.RING) or b"").ring.ring_id.hex()
    cached_at = None if cache is None else state_files.KUBERNETES.path(folder.path).stat().st_mtime
    return StoredState(peer=peer, ring=ring, cache=cache, cached_at=cached_at)


def ca_digest() -> str:
    """Return a hash of the CA certificates that the kubelet has mounted in this pod, or "" if there are none."""
    try:
        return hashlib.sha256(CA_FILE.read_bytes()).hexdigest()
    except OSError:
        return ""


def evidence_against(
    state: StoredState, *, system: SystemNamespace, record: FounderRecord | None, nodes: Collection[Node]
) -> str | None:
    """Return why the state directory appears to come from another cluster, or None if nothing suggests that.

    This is the fallback for a directory that does not record the UID of its cluster.
    """
    rings = {ring for node in nodes if (ring := node.annotation(RING))}
    has_same_record = record is not None and state.cache is not None and record.cluster == state.cache.cluster
    if has_same_record or state.ring in rings or any(node.annotation(PEER) == state.peer for node in nodes):
        return None
    if rings and state.ring is not None:
        return "the nodes of this cluster are in another mesh"
    created = system.creation_timestamp
    if created is not None and state.cached_at is not None and state.cached_at < created.timestamp():
        return "it is older than this cluster"
    return None


class OriginCheck:
    """Checks, once each time the agent starts, whether the state directory belongs to this cluster."""

    def __init__(self, state: StoredState, *, namespace: str) -> None:
        self._state, self._namespace = state, namespace
        self.is_done = False
        """True once the API server has responded and it is known whether the state directory belongs to this cluster.
        """
        self.cluster_uid = state.cache.cluster_uid if state.cache else ""
        """The UID of the kube-system namespace, or "" while it is unknown."""
        self.evidence: str | None = None
        """Why the state directory appears to come from another cluster, or None if nothing suggests that so far."""

    def is_foreign(self, cluster: Cluster) -> bool:
        """Return whether the state directory comes from another cluster. Raises ClusterError if a request fails."""
        if not self.is_done:
            system = _system_namespace(cluster)
            self.evidence = self._find_evidence(cluster, system)
            self.cluster_uid, self.is_done = system.uid or self.cluster_uid, True
        return self.evidence is not None

    def ask(
        self,
        connect: Callable[[], Cluster],
        *,
        wait_s: float,
        say: Callable[[str], None],
        on_failure: Callable[[ClusterError], None] = lambda _: None,
        sleep: Callable[[float], None] = time.sleep,
    ) -> bool:
        """Return whether the state directory comes from another cluster.

        The API server is queried at least once, with retries for up to `wait_s` seconds. Return False if it does not
        respond in that time. `on_failure` is called before each retry, and may raise UserError to end the wait.
        """
        deadline, last_reason = time.monotonic() + wait_s, ""
        while True:
            try:
                return self.is_foreign(connect())
            except ClusterError as error:
                if time.monotonic() >= deadline:
                    return False
                if str(error) != last_reason:
                    last_reason = str(error)
                    say(f"waiting for the API server: {last_reason}")
                on_failure(error)
            sleep(jittered(RETRY_S))

    def _find_evidence(self, cluster: Cluster, system: SystemNamespace) -> str | None:
        if self.cluster_uid:
            return None if system.uid in ("", self.cluster_uid) else "the namespace kube-system has another UID"
        if self._state.cache is None and self._state.ring is None:
            return None
        record = cluster.founder_record(self._namespace)
        return evidence_against(self._state, system=system, record=record, nodes=cluster.nodes())


def _system_namespace(cluster: Cluster) -> SystemNamespace:
    """Return the metadata of the kube-system namespace, with empty fields if the API server does not reveal it.

    Raises ClusterError if the API server does not respond.
    """
    with suppress(Forbidden, Missing, msgspec.DecodeError):
        for content in cluster.list(SYSTEM_NAMESPACE).items:
            return msgspec.json.decode(content, type=_Namespace).metadata
    return SystemNamespace()
