"""The agents have exactly the permissions in the API server that they need."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import yaml

from weavemesh.kube import cluster_api
from weavemesh.kube.cluster_api import Cluster, Resource, pods_on
from weavemesh.kube.cluster_client import ClusterClient
from weavemesh.kube.exports import EXPORTED_SLICES
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.objects import ObjectReference

PLAIN = Path(__file__).resolve().parents[3] / "deploy" / "kubernetes" / "weavemesh.yaml"
METHODS = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}


def granted():
    """The permissions in the manifest. All roles belong to the service account of the agents."""
    return {
        (one["metadata"].get("namespace", ""), f"{resource}.{group}".rstrip("."), name, verb)
        for one in yaml.safe_load_all(PLAIN.read_text())
        if one["kind"] in ("Role", "ClusterRole")
        for rule in one["rules"]
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for name in rule.get("resourceNames", [""])
        for verb in rule["verbs"]
    }


class Recorder:
    """Replaces the official client, and records which permission each request needs."""

    def __init__(self):
        self.used = []

    def param_serialize(self, method, path, **_):
        return method, path

    def call_api(self, method, path, **_):
        place, _mark, query = path.partition("?")
        _root, api, *parts = place.split("/")
        group = parts.pop(0) if api == "apis" else ""
        _version = parts.pop(0)
        namespace = parts[1] if len(parts) > 2 and parts[0] == "namespaces" else ""
        resource, *rest = parts[2:] if namespace else parts
        verb = METHODS.get(method) or ("watch" if "watch=1" in query else "get" if rest else "list")
        kind = "/".join([f"{resource}.{group}".rstrip("."), *rest[1:]])
        self.used.append(("" if namespace == "any" else namespace, kind, rest[0] if rest and namespace else "", verb))
        return SimpleNamespace(status=200, response=Response([] if verb == "watch" else [msgspec.json.encode(ANSWER)]))


class Response:
    """The body of a response. That of a watch has no events."""

    def __init__(self, chunks):
        self.chunks = chunks

    def stream(self, *_, **__):
        return iter(self.chunks)

    def close(self):
        """There is no connection."""


ANSWER = {
    "metadata": {"name": "weavemesh", "uid": "u", "resourceVersion": "1"},
    "items": [],
    "data": {"founder": "f", "node": "n"},
}


def used():
    """The permissions that the methods of `Cluster` need. No other code sends requests to the API server."""
    recorder = Recorder()
    cluster = ClusterClient(cast("Any", recorder))
    record = FounderRecord(founder="f", node="n", cluster="u", version="1")
    resources = [one for one in vars(cluster_api).values() if isinstance(one, Resource)]
    resources += [pods_on("n"), EXPORTED_SLICES, *cluster_api.ADMIN_POLICIES.values()]
    only_listed = (cluster_api.SERVICES, cluster_api.SERVICE_CIDRS, *cluster_api.ADMIN_POLICIES.values())
    calls = {
        "nodes": lambda: cluster.nodes(),
        "list": lambda: [cluster.list(one) for one in (*resources, cluster_api.endpoint_slices("any"))],
        "watch": lambda: [list(cluster.watch(one, "1")) for one in resources if one not in only_listed],
        "founder_record": lambda: cluster.founder_record("weavemesh"),
        "create_founder_record": lambda: cluster.create_founder_record(founder="f", node="n", namespace="weavemesh"),
        "replace_founder_record": lambda: cluster.replace_founder_record(
            record, founder="f", node="n", namespace="weavemesh"
        ),
        "publish": lambda: cluster.publish("n", {"weavemesh.io/peer": "p"}),
        "post_event": lambda: cluster.post_event(
            ObjectReference(kind="Pod", name="p", namespace="any", uid="u"),
            reason="r",
            message="m",
            is_warning=True,
            node="n",
        ),
    }
    public = {name for name in vars(Cluster) if not name.startswith("_")}
    # Kubernetes grants discovery and /readyz, which `versions` and `check_ready` use, to all service accounts.
    without_permission = {"address", "versions", "check_ready"}
    assert public - without_permission == set(calls), "a method is missing here"
    for call in calls.values():
        call()
    return set(recorder.used)


def test_the_agents_have_exactly_the_permissions_that_they_use():
    assert granted() == used()


def test_only_the_agents_have_these_permissions():
    for one in yaml.safe_load_all(PLAIN.read_text()):
        if one["kind"] in ("RoleBinding", "ClusterRoleBinding"):
            assert one["subjects"] == [{"kind": "ServiceAccount", "name": "weavemesh", "namespace": "weavemesh"}]
            assert one["roleRef"]["name"] == "weavemesh"
