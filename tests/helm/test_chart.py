"""The Helm chart, rendered by Helm's own code: with its defaults it is the plain manifest. `make test-helm`"""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.helm.chart import CHART, KUBERNETES, agent, files, helm, in_order, plain, rendered, variables
from tests.toolkit import api_server_addresses
from tests.toolkit.chart_options import OPTIONS
from tests.toolkit.pages import blocks
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options, environment_options, variable
from weavemesh.kube.manifest import render

RELEASED = KUBERNETES.parents[1] / "tests" / "released"


def test_with_its_defaults_the_chart_is_the_plain_manifest():
    assert rendered() == plain()


def test_the_boot_guard_is_on_by_default_and_gets_the_paths_of_the_node():
    def manifest(**options):
        return in_order(yaml.safe_load_all(render((KUBERNETES / "weavemesh.yaml").read_text(), **options)))

    assert rendered(bootGuard=None) == plain()
    assert rendered(bootGuard=False) == manifest(has_boot_guard=False)
    moved = rendered(cni={"binDir": "/k3s/bin", "confDir": "/k3s/net.d"})
    assert moved == manifest(cni_bin_dir="/k3s/bin", cni_conf_dir="/k3s/net.d")
    assert "'--node-bin-dir=/k3s/bin', '--node-conf-dir=/k3s/net.d'" in str(moved)


def test_the_policy_for_newer_clusters_names_the_account_of_the_agents():
    added = [one for one in rendered(ownNodePolicy=True, namespace="net") if one not in rendered(namespace="net")]
    policy = list(
        yaml.safe_load_all((KUBERNETES / "own-node.yaml").read_text().replace("weavemesh:weavemesh", "net:weavemesh"))
    )
    assert added == in_order(policy)


def test_helm_finds_nothing_wrong_with_it():
    assert [message for message in helm.lint(CHART)["messages"] if message["severity"] > 1] == []


def test_options_become_the_agents_variables():
    options = {"ipalloc-range": "10.64.0.0/12", "mtu": 1400, "no-relay": True}
    env = {one["name"]: one.get("value") for one in agent(rendered(options=options, metricsAddr="none"))["env"]}
    assert env["WEAVEMESH_IPALLOC_RANGE"] == "10.64.0.0/12"
    assert env["WEAVEMESH_MTU"] == "1400"
    assert env["WEAVEMESH_NO_RELAY"] == "true"
    assert env["WEAVEMESH_METRICS_ADDR"] == "none"


def test_what_is_left_out_is_left_out_and_all_else_stays():
    left = rendered(createNamespace=False, wireguard={"enabled": False})
    without = [("Namespace", "weavemesh"), ("DaemonSet", "weavemesh-wireguard")]
    assert left == [one for one in plain() if (one["kind"], one["metadata"]["name"]) not in without]


def test_namespace_image_and_resources_are_values():
    resources = {"requests": {"cpu": "1"}, "limits": {"memory": "1Gi"}}
    objects = rendered(namespace="net", image="x:1", agent={"resources": resources})
    assert {one["metadata"].get("namespace", "net") for one in objects} == {"net"}
    assert agent(objects)["image"] == "x:1"
    assert agent(objects)["resources"]["limits"] == resources["limits"]


def test_objects_for_the_prometheus_operator_are_those_of_the_monitoring_folder():
    added = [one for one in rendered(prometheusOperator=True) if one not in rendered()]
    folder = KUBERNETES.parent / "monitoring"
    assert added == [
        yaml.safe_load((folder / name).read_text()) for name in ("pod-monitor.yaml", "prometheus-rule.yaml")
    ]
    monitor = next(
        one for one in rendered(prometheusOperator=True, metricsAddr="[::]:9100") if one["kind"] == "PodMonitor"
    )
    assert monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0]["replacement"] == "$1:9100"
    assert monitor in rendered(prometheusOperator=True, options={"metrics-addr": "[::]:9100"})


@pytest.mark.parametrize("join", [["n1.example.com", "[2001:db8::1]:7000"], "n1.example.com [2001:db8::1]:7000"])
def test_a_named_cluster_joins_other_hosts(join):
    assert variables(clusterName="west", join=join) == {
        "CLUSTER_NAME": "west",
        "OBSERVER": "yes",
        "TARGETS": "n1.example.com [2001:db8::1]:7000",
    }


def test_the_released_options_for_joining_work_alone_and_beside_join():
    options = {"observer": "yes", "targets": "n1,n2"}
    assert variables(options=options) == {"OBSERVER": "yes", "TARGETS": "n1,n2"}
    assert variables(options=options, join="n3") == {"OBSERVER": "yes", "TARGETS": "n3 n1,n2"}


@pytest.mark.parametrize(("given", "host", "port"), api_server_addresses.VALID)
def test_the_address_of_the_api_server_reaches_the_agent(given, host, port):
    assert variables(apiServer=given) == {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}


@pytest.mark.parametrize("given", api_server_addresses.INVALID)
def test_an_invalid_address_of_the_api_server_is_refused(given):
    with pytest.raises(Exception, match="apiServer is not a valid address") as refusal:
        rendered(apiServer=given)
    assert "hunter2" not in str(refusal.value)


def test_the_networks_of_the_clouds_are_a_list():
    networks = ["172.21.0.0/16", "172.22.0.0/16"]
    environment = {"WEAVEMESH_NODE_NETWORK": variables(options={"node-network": networks})["NODE_NETWORK"]}
    assert environment_options(environment) == Options(node_network=tuple(networks))


def test_a_private_admin_key_is_refused():
    key = "a2" * 28
    assert variables(options={"admin": f"wma1-{key}@3"}) == {"ADMIN": f"wma1-{key}@3"}
    for options in ({"admin": f"wma1private-{key}"}, {"admin-key-file": f"wma1private-{key}"}):
        with pytest.raises(Exception, match="weavemesh admin show") as refusal:
            rendered(options=options)
        assert key not in str(refusal.value)


def test_a_cluster_cannot_have_two_names():
    assert variables(clusterName="west", options={"cluster-name": "west"}) == {"CLUSTER_NAME": "west"}
    with pytest.raises(Exception, match="remove one of them"):
        rendered(clusterName="west", options={"cluster-name": "east"})


def test_the_port_of_the_probes_is_one_value():
    assert variables(healthPort=7000) == {"HEALTH_ADDR": "127.0.0.1:7000"}
    container = agent(rendered(healthPort=7000))
    probes = ("startupProbe", "readinessProbe", "livenessProbe")
    assert {container[probe]["httpGet"]["port"] for probe in probes} == {7000}


@pytest.mark.parametrize("release", sorted(path.parent.name for path in RELEASED.glob("*/commit")))
def test_the_values_of_each_released_chart_are_enough(tmp_path, release):
    """With `helm upgrade --reuse-values`, the older chart's defaults replace those of this chart."""
    commit = (RELEASED / release / "commit").read_text().strip()
    shown = subprocess.run(["git", "show", f"{commit}:./values.yaml"], cwd=CHART, capture_output=True, check=False)
    if shown.returncode != 0:
        pytest.skip(f"the history of this clone does not contain commit {commit}")
    folder = shutil.copytree(CHART, tmp_path / "weavemesh")
    (folder / "values.yaml").write_bytes(shown.stdout)
    older = yaml.safe_load(shown.stdout)
    assert rendered(folder) == rendered(**older)
    added = {"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}, "nodeSelector": {"a": "b"}, "apiServer": "n1"}
    assert rendered(folder, **added) == rendered(**older | added)


def test_no_tool_deletes_the_namespace_with_the_secret():
    (namespace,) = [item for item in rendered() if item["kind"] == "Namespace"]
    assert namespace["metadata"]["annotations"] == {
        "helm.sh/resource-policy": "keep",
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
    }


@pytest.mark.parametrize("values", [{"join": "n1"}, {"options": {"observer": True, "targets": "n1"}}])
def test_the_notes_of_a_joining_cluster_copy_the_secret(values):
    assert "urandom" in files({})["NOTES.txt"]
    notes = files(values)["NOTES.txt"]
    assert "get secret" in notes
    assert "urandom" not in notes


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"options": {"ipallocRange": "10.64.0.0/12"}}, "ipallocRange"),
        ({"options": {"routes": "172.20.0.0/24=n1"}}, "routes"),
        ({"options": {"route": {"172.20.0.0/24": ["n1"]}}}, "route"),
        ({"options": {"mtu": [1380]}}, "mtu"),
        ({"options": {"no-relay": "maybe"}}, "no-relay"),
        ({"ipalloc-range": "10.64.0.0/12"}, "ipalloc-range"),
        ({"clustername": "west"}, "clustername"),
        ({"clusterName": "West"}, "clusterName"),
        ({"cni": {"bindir": "/usr/lib/cni"}}, "bindir"),
        ({"wireguard": {"enabled": "no"}}, "enabled"),
        ({"wireguard": None}, "wireguard"),
        ({"namespace": ""}, "namespace"),
        ({"metricsAddr": 6782}, "metricsAddr"),
        ({"agent": {"resources": {"request": {"cpu": 1}}}}, "request"),
        ({"tolerations": [{"key": "a", "tolerationSeconds": "30"}]}, "tolerationSeconds"),
    ],
)
def test_a_misspelt_value_is_refused(values, named):
    with pytest.raises(Exception, match=f"(?s)schema.*{named}"):
        rendered(**values)


def test_all_released_variables_are_options_in_any_spelling():
    records = RELEASED.glob("*/variables.json")
    released = {name for path in records for name in json.loads(path.read_text()) if name.startswith("WEAVEMESH_")}
    # No release has accepted this variable as an option. The chart sets it from `healthPort`.
    released.remove("WEAVEMESH_HEALTH_ADDR")
    names = [name.removeprefix("WEAVEMESH_") for name in released]
    assert "IPALLOC_RANGE" in names
    assert {name.lower() for name in names} <= OPTIONS.keys()
    for spelling in (str.upper, str.lower, lambda name: name.title().replace("_", "-")):
        environment = agent(rendered(options={spelling(name): text for name, text in OPTIONS.items()}))["env"]
        given = [(entry["name"], entry["value"]) for entry in environment if entry["name"] != "WEAVEMESH_HEALTH_ADDR"]
        assert sorted(given) == sorted((variable(name), text) for name, text in OPTIONS.items())


def test_released_forms_of_other_values_are_accepted():
    assert rendered(createNamespace="true", prometheusOperator=0, options=None) == plain()
    assert rendered(**{"global": {"imageRegistry": "example.org"}, "enabled": True}) == plain()


def test_lists_switches_and_large_numbers_reach_the_agent():
    options = {
        "route": ["172.20.0.0/24=n1,n2", "10.8.3.0/24=n3"],
        "no-relay": False,
        "no-dns": 1,
        "nickname": 20260101,
        "lease": None,
    }
    environment = {f"WEAVEMESH_{name}": value for name, value in variables(options=options).items()}
    assert environment_options(environment) == Options(
        route=("172.20.0.0/24=n1", "n2", "10.8.3.0/24=n3"), no_relay=False, no_dns=True, nickname="20260101"
    )


@pytest.mark.parametrize(("page", "heading"), [("kubernetes.md", "Set options"), ("routes.md", "Kubernetes")])
def test_the_values_in_the_guides_give_the_agent_its_routes(page, heading):
    (block,) = blocks(f"docs/guides/{page}", heading)
    environment = {f"WEAVEMESH_{name}": value for name, value in variables(**yaml.safe_load(block.text)).items()}
    config = check(environment_options(environment), state_dir=Path(), run_dir=Path(), environment={})
    gateways = {str(network): len(names) for network, names in config.routes.items()}
    assert gateways == {"172.20.0.0/24": 2, "10.8.3.0/24": 1}


def test_the_values_for_flux_and_argo_cd_in_the_guide_are_accepted():
    _, flux, argo = blocks("docs/guides/kubernetes.md", "Flux and Argo CD")
    _, release = yaml.safe_load_all(flux.text)
    application = yaml.safe_load(argo.text)
    for values in (release["spec"]["values"], application["spec"]["source"]["helm"]["valuesObject"]):
        assert "KUBERNETES_SERVICE_HOST" in variables(**values)
