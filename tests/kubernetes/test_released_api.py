"""All supported releases of Kubernetes have the fields and paths that weavemesh uses."""

import copy
from pathlib import Path

import pytest
import yaml

from tests.kubernetes.product import MANIFESTS
from tests.kubernetes.released_api import ReleasedApi, releases

SUPPORTED = ["1.20", "1.31", "1.32", "1.33", "1.34", "1.35", "1.36"]
PATHS = [
    # used by weavemesh/kube/cluster_api.py and cluster_client.py
    "/api/v1/nodes",
    "/api/v1/nodes/{name}",
    "/api/v1/nodes/{name}/status",
    "/api/v1/pods",
    "/api/v1/services",
    "/api/v1/namespaces",
    "/apis/networking.k8s.io/v1/networkpolicies",
    "/api/v1/namespaces/{namespace}/events",
    "/api/v1/namespaces/{namespace}/configmaps",
    "/api/v1/namespaces/{namespace}/configmaps/{name}",
    # used by the manifests
    "/apis/apps/v1/namespaces/{namespace}/daemonsets",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles",
]


@pytest.fixture(scope="module", params=SUPPORTED)
def api(request):
    return ReleasedApi(request.param)


def documents():
    texts = [(MANIFESTS / name).read_text() for name in ("weavemesh.yaml", "uninstall.yaml", "plugin-role.yaml")]
    return [document for text in texts for document in yaml.safe_load_all(text) if document]


def test_there_is_a_client_for_each_supported_release():
    assert list(releases()) == SUPPORTED


@pytest.mark.timeout(120)
def test_the_release_has_all_fields_of_the_manifests(api):
    assert len(documents()) > 8
    assert [unknown for document in documents() for unknown in api.unknown_fields(document)] == []


@pytest.mark.timeout(120)
def test_only_the_oldest_release_lacks_the_admission_policy(api):
    objects = list(yaml.safe_load_all((MANIFESTS / "own-node.yaml").read_text()))
    unknown = [unknown for one in objects for unknown in api.unknown_fields(one)]
    assert [one for one in unknown if "there is no" not in one] == []
    assert bool(unknown) is (api.release == "1.20")


@pytest.mark.timeout(120)
def test_the_release_has_all_paths(api):
    assert [path for path in PATHS if not api.has_path(path)] == []
    assert not api.has_path("/apis/apps/v1/namespaces/{namespace}/daemonset")


def test_unknown_fields_are_named(api):
    (agent,) = [
        copy.deepcopy(document)
        for document in documents()
        if document["kind"] == "DaemonSet" and document["metadata"]["name"] == "weavemesh"
    ]
    container = agent["spec"]["template"]["spec"]["containers"][0]
    container["securityContext"]["privilegd"] = True
    container["startupProbe"]["httpGet"]["paht"] = "/"
    assert sorted(api.unknown_fields(agent)) == [
        "DaemonSet.spec.template.spec.containers.securityContext.privilegd",
        "DaemonSet.spec.template.spec.containers.startupProbe.httpGet.paht",
    ]


def test_a_field_of_a_later_release_is_unknown():
    """Native sidecars came after 1.20."""
    pod = {"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"name": "one", "restartPolicy": "Always"}]}}
    assert ReleasedApi("1.20").unknown_fields(pod) == ["Pod.spec.containers.restartPolicy"]
    assert ReleasedApi("1.31").unknown_fields(pod) == []


def test_the_pinned_clients_have_no_urls():
    text = (Path(__file__).parent / "clients.txt").read_text()
    assert "://" not in text
