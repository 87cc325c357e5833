"""An in-memory fake of the API server, with versioned nodes, a founder record, watches and injectable failures."""

import queue
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from weavemesh.kube.cluster_api import NODES, Cluster, ClusterError, Conflict, Forbidden, Gone, Missing, Resource
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import Node, NodeAddress, NodeStatus
from weavemesh.kube.objects import Meta, ObjectList, ObjectReference, WatchEvent
from weavemesh.operations.status.node_condition import NodeCondition


def node(
    name: str, *addresses: str, external: tuple[str, ...] = (), annotations: Mapping[str, str] | None = None
) -> Node:
    """Return a node with the given internal and external addresses."""
    entries = [NodeAddress("InternalIP", address) for address in addresses]
    entries += [NodeAddress("ExternalIP", address) for address in external]
    return Node(Meta(name=name, uid=f"uid-{name}", annotations=annotations), NodeStatus(tuple(entries)))


class PostedEvent(NamedTuple):
    about: ObjectReference
    reason: str
    message: str
    is_warning: bool


class FakeCluster(Cluster):
    """A fake cluster that any number of agents and threads can share."""

    address = "10.96.0.1:443"

    def __init__(self, *nodes: Node) -> None:
        self.objects = {one.name: one for one in nodes}
        """The cluster's Node objects."""
        self.others: dict[Resource, dict[str, object]] = {}
        """Objects other than nodes, by kind and name. The server does not serve kinds that are absent."""
        self.unknown_once: set[Resource] = set()
        """Kinds for which the first request fails as if they were not served."""
        self.refused: set[Resource] = set()
        """Kinds that the agents are not permitted to read."""
        self.failing: set[Resource] = set()
        """Kinds for which each request times out."""
        self.forbidden: set[str] = set()
        """The names of the writing methods that the agents are not permitted to call."""
        self.conditions: dict[str, dict[str, NodeCondition]] = {}
        """The conditions of the nodes, by node and type."""
        self.events: list[PostedEvent] = []
        self.record: FounderRecord | None = None
        self.is_down = False
        self._has_ended = False
        self.available: set[str] = set()
        self.lists = 0
        self.failed_connections = 0
        self.list_versions: list[str] = []
        self._version = self._oldest = 1
        self._lock = threading.RLock()
        """Makes each change atomic with respect to lists and to the start of a watch."""
        self._history: list[tuple[int, Resource, WatchEvent]] = []
        self._watches: list[tuple[Resource, queue.SimpleQueue[WatchEvent | None]]] = []

    def put(self, one: Node) -> None:
        """Create or update a node."""
        with self._lock:
            kind = "MODIFIED" if one.name in self.objects else "ADDED"
            self.objects[one.name] = one
            self._send_event(kind, NODES, one)

    def label(self, node: str, labels: Mapping[str, str]) -> None:
        """Add labels to a node, as a user would."""
        self._change_metadata(node, {}, labels)

    def delete(self, name: str) -> None:
        """Delete a node."""
        with self._lock:
            self._send_event("DELETED", NODES, self.objects.pop(name))

    def put_other(self, resource: Resource, **one: Any) -> None:
        """Create or update an object other than a node. It is identified by the name in its metadata."""
        name = one["metadata"]["name"]
        one["metadata"].setdefault("uid", f"uid-{name}")
        with self._lock:
            objects = self.others.setdefault(resource, {})
            kind = "MODIFIED" if name in objects else "ADDED"
            objects[name] = one
            self._send_event(kind, resource, one)

    def delete_other(self, resource: Resource, name: str) -> None:
        """Delete an object other than a node."""
        with self._lock:
            self._send_event("DELETED", resource, self.others[resource].pop(name))

    def is_watched(self, resource: Resource) -> bool:
        """Return whether an agent has listed the objects of this kind, and now watches them."""
        with self._lock:
            return any(watched == resource for watched, _ in self._watches)

    def break_watches(self) -> None:
        """End all watches, as a real API server does periodically."""
        with self._lock:
            for _, watch in self._watches:
                watch.put(None)
            self._watches.clear()

    def end(self) -> None:
        """Stop responding forever.

        The agent's threads run until the process exits, and must not disturb later tests.
        """
        self._has_ended = True

    def forget_history(self) -> None:
        """Expire all resource versions so far, so that watches can no longer start from them."""
        self._version += 1
        self._oldest = self._version

    def list(self, resource: Resource, *, not_older_than: str = "") -> ObjectList:
        with self._lock:
            self._refuse_if_down()
            self.lists += 1
            self.list_versions.append(not_older_than)
            if int(not_older_than or 0) > self._version:
                raise ClusterError("504 Too large resource version")
            self._refuse_if_missing(resource)
            objects = self.objects if resource == NODES else self.others[resource]
            items = tuple(msgspec.Raw(msgspec.json.encode(self._content(one))) for one in objects.values())
            return ObjectList(Meta(resource_version=str(self._version)), items)

    def versions(self, group: str) -> tuple[str, ...]:
        with self._lock:
            self._refuse_if_down()
            paths = (resource.path.split("/") for resource in self.others)
            return tuple(dict.fromkeys(path[3] for path in paths if path[2] == group))

    def check_ready(self) -> None:
        self._refuse_if_down()

    def watch(
        self, resource: Resource, version: str, *, opened: Callable[[], None] = lambda: None
    ) -> Iterator[WatchEvent]:
        events: queue.SimpleQueue[WatchEvent | None] = queue.SimpleQueue()
        with self._lock:
            self._refuse_if_down()
            self._refuse_if_missing(resource)
            if int(version) < self._oldest:
                raise Gone("the version is too old")
            self._watches.append((resource, events))
            missed = [event for number, of, event in self._history if number > int(version) and of == resource]
        opened()
        yield from missed
        while (event := events.get()) is not None:
            yield event

    def founder_record(self, namespace: str) -> FounderRecord | None:
        assert namespace == "weavemesh"
        self._refuse_if_down()
        return self.record

    def create_founder_record(self, *, founder: str, node: str, namespace: str) -> FounderRecord:
        assert namespace == "weavemesh"
        return self._swap(None, founder, node)

    def replace_founder_record(
        self, before: FounderRecord, *, founder: str, node: str, namespace: str
    ) -> FounderRecord:
        assert namespace == "weavemesh"
        return self._swap(before.version, founder, node)

    def publish(
        self,
        node: str,
        annotations: Mapping[str, str],
        *,
        labels: Mapping[str, str | None] | None = None,
        conditions: Sequence[NodeCondition] = (),
    ) -> None:
        self._refuse_if_forbidden("publish")
        with self._lock:
            self.conditions.setdefault(node, {}).update({condition.type: condition for condition in conditions})
            self._change_metadata(node, annotations, labels or {})
        if any(condition.type == "NetworkUnavailable" for condition in conditions):
            self.available.add(node)

    def post_event(self, about: ObjectReference, *, reason: str, message: str, is_warning: bool, node: str) -> None:
        assert node in self.objects
        self._refuse_if_forbidden("post_event")
        self.events.append(PostedEvent(about, reason, message, is_warning))

    def _refuse_if_forbidden(self, method: str) -> None:
        self._refuse_if_down()
        if method in self.forbidden:
            raise Forbidden("403 forbidden")

    def _change_metadata(self, node: str, annotations: Mapping[str, str], labels: Mapping[str, str | None]) -> None:
        before = self.objects[node]
        metadata = msgspec.structs.replace(
            before.metadata,
            annotations={**(before.metadata.annotations or {}), **annotations},
            labels={key: value for key, value in {**(before.metadata.labels or {}), **labels}.items() if value},
        )
        self.put(msgspec.structs.replace(before, metadata=metadata))

    def _swap(self, version: str | None, founder: str, node: str) -> FounderRecord:
        self._refuse_if_down()
        with self._lock:
            if (self.record.version if self.record else None) != version:
                raise Conflict("the object has been modified")
            self._version += 1
            self.record = FounderRecord(founder=founder, node=node, cluster="cluster1", version=str(self._version))
            return self.record

    def _content(self, one: object) -> Any:
        content = msgspec.to_builtins(one)
        if isinstance(one, Node):
            content["status"]["conditions"] = list(self.conditions.get(one.name, {}).values())
        return content

    def _send_event(self, kind: str, resource: Resource, one: object) -> None:
        self._version += 1
        content = self._content(one)
        content["metadata"] = {**content["metadata"], "resourceVersion": str(self._version)}
        event = msgspec.convert({"type": kind, "object": msgspec.Raw(msgspec.json.encode(content))}, WatchEvent)
        self._history.append((self._version, resource, event))
        for of, watch in self._watches:
            if of == resource:
                watch.put(event)

    def _refuse_if_down(self) -> None:
        if self._has_ended:
            threading.Event().wait()
        if self.is_down:
            self.failed_connections += 1
            raise ClusterError("no connection (Connection refused)")

    def _refuse_if_missing(self, resource: Resource) -> None:
        if resource in self.refused:
            raise Forbidden("403 forbidden")
        if resource in self.failing:
            raise ClusterError("no answer in time")
        if resource in self.unknown_once or (resource != NODES and resource not in self.others):
            self.unknown_once.discard(resource)
            raise Missing("404 page not found")
