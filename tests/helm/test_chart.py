"""The Helm chart, rendered by Helm's own code: with its defaults it is the plain manifest. `make test-helm`"""

from pathlib import Path

import pytest
import yaml

helm = pytest.importorskip("helm_python.chart", reason="Helm's code is not installed: make test-helm installs it")

KUBERNETES = Path(__file__).resolve().parents[2] / "deploy" / "kubernetes"
CHART = KUBERNETES / "chart" / "weavemesh"


def rendered(**values):
    with helm.Chart.load(CHART) as chart:
        texts = chart.render(values=values, name="weavemesh")
    return in_order(one for text in texts.values() for one in yaml.safe_load_all(text) if one)


def in_order(objects):
    return sorted(objects, key=lambda one: (one["kind"], one["metadata"]["name"]))


def plain():
    return in_order(yaml.safe_load_all((KUBERNETES / "weavemesh.yaml").read_text()))


def agent(objects):
    (found,) = [one for one in objects if (one["kind"], one["metadata"]["name"]) == ("DaemonSet", "weavemesh")]
    return found["spec"]["template"]["spec"]["containers"][0]


def test_with_its_defaults_the_chart_is_the_plain_manifest():
    assert rendered() == plain()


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
