"""Keeps a local copy of the objects of one kind by listing them and then watching for changes.

Kubernetes' client-go library calls this pattern an informer.
"""

import threading
import time
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec

from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.logs import Event, FailureLog
from weavemesh.kube.cluster_api import Cluster, ClusterError, Gone, Missing, Resource, jittered
from weavemesh.kube.objects import WatchEvent, meta_of

RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0
MISSING_S: Final = 5.0
"""Interval between polls for a kind whose CustomResourceDefinition (CRD) is not installed.

It is short because users often create the first object right after installing the CRD. Watching CRDs instead would need
an additional permission. A 404 response costs the API server less than the lease renewal that every kubelet sends
every 10 s.
"""
MISSING_S_PER_NODE: Final = 0.05
"""Every agent polls, so a large cluster does it less often. This keeps the API server's request rate level."""
MISSING_S_MAX: Final = 30.0
"""Upper bound of that interval, because the first policy of a new kind is not enforced before the next poll."""
FAILURES_MAX: Final = 3
"""Number of consecutive failures that are tolerated before a problem is reported. With backoff, the retries outlast a
restart of the API server, so a restart alone is not reported.
"""

T = TypeVar("T")


def poll_interval_s(node_count: int) -> float:
    """Return the interval between polls for a missing kind.

    >>> [poll_interval_s(node_count) for node_count in (3, 500, 5000)]
    [5.0, 25.0, 30.0]
    """
    return min(max(MISSING_S, MISSING_S_PER_NODE * node_count), MISSING_S_MAX)


class Informer(Generic[T]):
    """Keeps a local copy of a resource's objects up to date. Call `run` in a dedicated thread."""

    def __init__(
        self,
        resource: Resource,
        read: Callable[[msgspec.Raw], T | None],
        connected: Callable[[], Cluster],
        changed: Callable[[], None],
    ) -> None:
        """Prepare to keep a local copy of the Kubernetes objects that `resource` selects.

        `read` converts an object's JSON to the value to keep, or returns None to ignore the object. `connected` returns
        the API server client or raises ClusterError. `changed` is called when the local copy changes.
        """
        self.resource, self._read = resource, read
        self._connected, self._changed = connected, changed
        self._by_uid: dict[str, T] = {}
        self._version: str | None = None
        """The resource version from which to resume watching, or None if the objects must be listed first."""
        self._expired_version = ""
        self.is_missing = False
        """True if the kind is optional and the API server does not serve it."""
        self.locate: Callable[[Cluster], Resource | None] = lambda _: None
        """Finds a missing kind in another API version. The owner may replace it."""
        self.node_count = 0
        """The size of the cluster, which decides how often a missing kind is polled. The owner may update it."""
        self._backoff = DoublingDelay(first_s=RETRY_S, longest_s=RETRY_S_MAX)
        self._failures = FailureLog(Event.CLUSTER_FAILED)
        self._failure_count = 0
        self.failure: ClusterError | msgspec.DecodeError | None = None
        """The error that has repeatedly prevented updates of `objects`, or None."""
        self.objects: tuple[T, ...] | None = None
        """The current objects, or None until they are first listed. They are kept while the API server is unreachable.
        """
        self.tried = threading.Event()
        """Set once the first attempt to list the objects has ended, whether or not it succeeded."""

    def run(self) -> None:
        """List and watch the objects forever, retrying with exponential backoff after failures."""
        while True:
            try:
                self._list_and_watch(self._connected())
            except Gone:
                self._expired_version, self._version = self._version or "", None
                time.sleep(jittered(RETRY_S))
            except (ClusterError, msgspec.DecodeError) as error:
                self._failed(error)
                time.sleep(jittered(self._backoff.take()))

    def _failed(self, error: ClusterError | msgspec.DecodeError) -> None:
        self._failures.failed(f"the API server, {self.resource.path}: {error}")
        self.tried.set()
        self._failure_count += 1
        if self._failure_count > FAILURES_MAX:
            self.failure = error

    def _clear_failure(self) -> None:
        self._failure_count, self.failure = 0, None

    def _list_and_watch(self, cluster: Cluster) -> None:
        """Apply changes until the server ends the watch. The next call resumes from the last version.

        Raises ClusterError if a request fails.
        """
        try:
            if self._version is None:
                self._list(cluster)
            for event in cluster.watch(self.resource, self._version or "", opened=self._clear_failure):
                self._version = self._apply(event)
                self._backoff.reset()
                self._failures.succeeded()
        except Missing:
            if not self.resource.is_optional:
                raise
            if (served := self.locate(cluster)) is not None and served != self.resource:
                self.resource, self._version = served, None
                return
            self.tried.set()
            self._clear_failure()
            self._failures.succeeded()
            self._version = None
            self._backoff.reset()
            # Clear the objects only after a second 404, because a server that just started may not serve all kinds yet.
            if self.is_missing:
                self._set({})
            time.sleep(jittered(poll_interval_s(self.node_count)) if self.is_missing else RETRY_S)
            self.is_missing = True

    def _list(self, cluster: Cluster) -> None:
        # Try the last version only once, because the server refuses it after etcd has been restored from a backup.
        version, self._expired_version = self._expired_version, ""
        listed = cluster.list(self.resource, not_older_than=version)
        by_uid = {meta_of(content).uid: self._read(content) for content in listed.items}
        self._set({uid: value for uid, value in by_uid.items() if value is not None})
        self._version, self.is_missing = listed.metadata.resource_version, False

    def _apply(self, event: WatchEvent) -> str:
        """Apply a watch event and return its resource version."""
        meta = meta_of(event.object)
        if event.type != "BOOKMARK":
            current = None if event.type == "DELETED" else self._read(event.object)
            if current != self._by_uid.get(meta.uid):
                # A changed object keeps its position, or `objects` would differ even for those who ignore the change.
                by_uid = dict(self._by_uid)
                if current is None:
                    del by_uid[meta.uid]
                else:
                    by_uid[meta.uid] = current
                self._set(by_uid)
        return meta.resource_version

    def _set(self, by_uid: dict[str, T]) -> None:
        if by_uid != self._by_uid or self.objects is None:
            self._by_uid = by_uid
            self.objects = tuple(by_uid.values())
            self.tried.set()
            self._changed()
