"""The API server accepts the chart's values from Helm 4, which never deletes the cluster secret. No agent runs here."""

import json
import re
import shutil

import pytest

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.installer import INSTALLERS
from tests.toolkit.chart_options import OPTIONS
from tests.toolkit.lab import LabError
from tests.toolkit.pages import blocks
from weavemesh.config.options import variable

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

CHART = "deploy/kubernetes/chart/weavemesh"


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
        ("wm-switched", "--reuse-values --set createNamespace=false"),
        ("wm-client-side", "--reuse-values --set createNamespace=false --server-side=false"),
        ("wm-moved", "--set namespace=wm-elsewhere"),
    ],
)
def test_a_namespace_that_leaves_the_release_stays(cluster, administrator, helm, namespace, options):
    helm("install", options=f"--set namespace={namespace}")
    create_secret(cluster, namespace)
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


def test_agents_before_the_adjacent_release_are_not_replaced(administrator, helm):
    helm("install", options="--set image=wm.test/weavemesh:0.6.0")
    with pytest.raises(LabError, match="too old"):
        helm("upgrade")
    administrator.run("helm uninstall weavemesh")


def test_an_option_that_the_agents_have_twice_outlasts_the_upgrade(cluster, administrator, helm, tmp_path):
    """The chart of 0.7.0 keeps such an entry. Like Helm 3, the installation is on the client side."""
    chart, options = shutil.copytree(PROJECT / CHART, tmp_path / "chart"), "--set options.datapath=userspace"
    template = chart / "templates/agent.yaml"
    template.write_text(template.read_text().replace("$given := keys $variables", "$given := list"))
    helm("install", chart, options=f"{options} --server-side=false")
    installed = variables(cluster)
    with pytest.raises(LabError, match="WEAVEMESH_DATAPATH twice") as refusal:
        helm("upgrade", options=options)
    administrator.run(re.search("`(kubectl .*?)`", str(refusal.value))[1])
    for _upgrade in range(2):
        helm("upgrade", options=options)
        assert variables(cluster) == installed
    administrator.run("helm uninstall weavemesh")
