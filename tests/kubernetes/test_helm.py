"""The API server accepts the chart's values from Helm 4, which never deletes the cluster secret. No agent runs here."""

import json
import subprocess

import pytest

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.installer import INSTALLERS
from tests.toolkit.chart_options import OPTIONS
from tests.toolkit.pages import blocks
from weavemesh.config.options import variable

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

CHART = "deploy/kubernetes/chart/weavemesh"
UNPROTECTED = "57387a49025a599004046f08215889f62596d7d3"
"""The commit of 0.5.0, the last release whose chart let Helm delete the namespace."""
DUPLICATING = (PROJECT / "tests/released/0.6.0/commit").read_text().strip()
"""The last release whose chart rendered some options as a second variable of the same name."""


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


def chart_at(commit, folder):
    packed = subprocess.run(["git", "-C", PROJECT, "archive", commit, CHART], capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"the history of this clone does not contain commit {commit}")
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)
    return folder / CHART


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory):
    return chart_at(UNPROTECTED, tmp_path_factory.mktemp("wm-chart"))


def variables(cluster):
    """The agent's variables. Of two entries with one name, the kubelet uses the last."""
    listed = cluster.kubectl("-n", "weavemesh", "get", "daemonset", "weavemesh", "-o", "jsonpath={..containers[0].env}")
    return {entry["name"]: entry.get("value", "") for entry in json.loads(listed)}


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


@pytest.mark.parametrize("server_side", ["true", "false"])
def test_all_options_can_be_added_and_rolled_back(cluster, administrator, helm, tmp_path, server_side):
    (tmp_path / "values.json").write_text(json.dumps({"options": OPTIONS}))
    helm("install", options=f"--server-side={server_side}")
    defaults = variables(cluster)
    helm("upgrade", options=f"-f {tmp_path}/values.json")
    assert variables(cluster) == defaults | {variable(name): text for name, text in OPTIONS.items()}
    administrator.run("helm rollback weavemesh")
    assert variables(cluster) == defaults
    administrator.run("helm uninstall weavemesh")


def test_the_options_that_an_old_chart_had_twice_outlast_an_upgrade(cluster, administrator, helm, tmp_path):
    """Like Helm 3, the installation is on the client side. Later upgrades keep that method."""
    options = "--set options.datapath=userspace,options.metrics-addr=127.0.0.1:9000"
    helm("install", chart_at(DUPLICATING, tmp_path), options=f"{options} --server-side=false")
    installed = variables(cluster)
    assert installed["WEAVEMESH_DATAPATH"] == "userspace"
    assert "Warning" not in helm("upgrade", options=options)
    assert variables(cluster) == installed
    administrator.run("helm rollback weavemesh")
    assert variables(cluster) == installed

    changed = "--set options.datapath=kernel"
    assert "run this upgrade once more" in helm("upgrade", options=changed)
    assert "Warning" not in helm("upgrade", options=changed)
    assert variables(cluster) == installed | {"WEAVEMESH_DATAPATH": "kernel", "WEAVEMESH_METRICS_ADDR": "0.0.0.0:6782"}
    helm("upgrade", options=f"{changed} --server-side=true")
    administrator.run("helm uninstall weavemesh")
