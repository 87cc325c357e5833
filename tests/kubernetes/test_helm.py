"""Helm never deletes the cluster secret, and accepts a namespace that exists. No agent runs in these tests."""

import json
import subprocess

import pytest

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.installer import INSTALLERS
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

CHART = "deploy/kubernetes/chart/weavemesh"
UNPROTECTED = "57387a49025a599004046f08215889f62596d7d3"
"""The commit of 0.5.0, the last release whose chart let Helm delete the namespace."""


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(1, name=cluster_name(), installer=INSTALLERS["plain"]) as cluster:
        yield cluster


@pytest.fixture
def helm(administrator):
    """Runs Helm with an image that no node has."""

    def run(command, chart=CHART, *, release="weavemesh", options=""):
        return administrator.run(f"helm {command} {release} {chart} --set image=wm.test/none:1 {options}")

    return run


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wm-chart")
    packed = subprocess.run(["git", "-C", PROJECT, "archive", UNPROTECTED, CHART], capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"the history of this clone does not contain commit {UNPROTECTED}")
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)
    return folder / CHART


def create_secret(cluster, namespace):
    cluster.kubectl("-n", namespace, "create", "secret", "generic", "weavemesh", "--from-literal=secret=wm-test")


def assert_secret_is_kept(cluster, namespace):
    assert cluster.kubectl("get", "namespace", namespace, "-o", "jsonpath={.status.phase}") == "Active"
    cluster.kubectl("-n", namespace, "get", "secret", "weavemesh")


def test_the_secret_outlives_the_release_and_serves_the_next_one(cluster, administrator, helm):
    helm("install")
    create_secret(cluster, "weavemesh")
    administrator.run("helm uninstall weavemesh")
    for release in ("weavemesh", "another"):
        assert_secret_is_kept(cluster, "weavemesh")
        helm("install", release=release)
        administrator.run(f"helm uninstall {release}")
    administrator.run(blocks(GUIDE, "Flux and Argo CD")[0].text)
    assert administrator.run("stat -c %a weavemesh.secret; cat weavemesh.secret") == "600\nwm-test"


@pytest.mark.parametrize(
    ("namespace", "options"),
    [
        ("wm-same", "--reuse-values"),
        ("wm-switched", "--reuse-values --set createNamespace=false"),
        ("wm-client-side", "--reuse-values --set createNamespace=false --server-side=false"),
        ("wm-moved", "--set namespace=wm-elsewhere"),
    ],
)
def test_an_upgrade_protects_the_namespace_of_an_old_chart(cluster, administrator, helm, old_chart, namespace, options):
    helm("install", old_chart, options=f"--set namespace={namespace}")
    create_secret(cluster, namespace)
    # The second upgrade may drop the namespace from the release.
    helm("upgrade", options=options)
    helm("upgrade", options=options)
    administrator.run("helm uninstall weavemesh")
    assert_secret_is_kept(cluster, namespace)


def test_a_namespace_that_exists_is_used_and_left_alone(cluster, administrator, helm):
    cluster.kubectl("create", "namespace", "wm-sealed")
    create_secret(cluster, "wm-sealed")
    assert "kubectl label" in helm("install", options="--set namespace=wm-sealed")
    cluster.kubectl("-n", "wm-sealed", "get", "daemonset", "weavemesh")
    administrator.run("helm uninstall weavemesh")
    assert_secret_is_kept(cluster, "wm-sealed")


def test_the_api_server_accepts_the_values_for_the_pods(cluster, administrator, helm, tmp_path):
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]
    values = {
        "namespace": "wm-values",
        "apiServer": "198.51.100.2",
        "imagePullSecrets": ["registry"],
        "podLabels": {"team": 7},
        "podAnnotations": {"scrape": True},
        "nodeSelector": {"mesh": True},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
        "tolerations": [{"key": "gpu", "value": 1}],
        "extraEnv": [{"name": "WEAVEMESH_DATAPATH", "value": "kernel"}],
        "updateStrategy": {"type": "OnDelete"},
    }
    (tmp_path / "values.json").write_text(json.dumps(values))
    helm("install", options="--set namespace=wm-values")
    helm("upgrade", options=f"-f {tmp_path}/values.json")
    select = "jsonpath={.spec.updateStrategy.type} {..env[?(@.name=='WEAVEMESH_DATAPATH')].value}"
    assert cluster.kubectl("-n", "wm-values", "get", "daemonset", "weavemesh", "-o", select) == "OnDelete kernel"
    administrator.run("helm uninstall weavemesh")
