"""The chart's values for the pods combine with the settings that the DaemonSets need."""

import pytest

from tests.helm.chart import agent, plain, rendered

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
WITHOUT_KERNEL_WIREGUARD = {"key": "weavemesh.io/kernel-wireguard", "operator": "DoesNotExist"}
HARD_TEXTS = ["yes", "0123", "1e3", "", "null", "{{ .Release.Name }}", 'a: "b" #c\\', "a\n---\nb: c\n", " ü😀 "]


def daemon_sets(**values):
    """Return the specifications of the agent's DaemonSet and of wireguard-go's."""
    return [item["spec"] for item in rendered(**values) if item["kind"] == "DaemonSet"]


def pod_field(name, **values):
    """Return a field of both pods."""
    return [spec["template"]["spec"].get(name) for spec in daemon_sets(**values)]


def test_empty_values_change_nothing():
    maps = ("podLabels", "podAnnotations", "nodeSelector", "affinity", "updateStrategy")
    lists = ("imagePullSecrets", "tolerations", "extraEnv")
    assert rendered(**{name: {} for name in maps}, **{name: [] for name in lists}) == plain()
    assert rendered(**dict.fromkeys(maps + lists)) == plain()


def test_a_pull_secret_is_a_name_or_a_reference():
    secrets = pod_field("imagePullSecrets", imagePullSecrets=[{"name": "one"}, "123", "one"])
    assert secrets == [[{"name": "one"}, {"name": "123"}]] * 2


def test_the_node_selector_still_requires_linux():
    selectors = pod_field("nodeSelector", nodeSelector={"mesh": True, "rack": 20260101, "kubernetes.io/os": "linux"})
    assert selectors == [{"kubernetes.io/os": "linux", "mesh": "true", "rack": "20260101"}] * 2


def test_the_pods_always_tolerate_a_node_that_waits_for_its_network():
    tolerations = pod_field("tolerations", tolerations=[{"key": "gpu", "value": True}])
    not_ready = {"key": "node.kubernetes.io/not-ready", "operator": "Exists"}
    assert tolerations == [[{"key": "gpu", "value": "true"}, not_ready]] * 2


def test_each_term_of_the_affinity_keeps_wireguard_go_off_nodes_with_kernel_wireguard():
    zone = {"key": "zone", "operator": "In", "values": ["1"]}
    name = {"key": "metadata.name", "operator": "In", "values": ["n1"]}

    def affinity(*terms):
        return {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": list(terms)}}}

    given = affinity({"matchExpressions": [zone]}, {"matchFields": [name]}, {})
    merged = affinity(
        {"matchExpressions": [zone, WITHOUT_KERNEL_WIREGUARD]},
        {"matchFields": [name], "matchExpressions": [WITHOUT_KERNEL_WIREGUARD]},
        {},
    )
    assert pod_field("affinity", affinity=given) == [given, merged]


def test_other_kinds_of_affinity_stand_beside_that_of_wireguard_go():
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]}
    given = {"nodeAffinity": preferred, "podAntiAffinity": {REQUIRED: [{"topologyKey": "zone"}]}}
    own = {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [WITHOUT_KERNEL_WIREGUARD]}]}}
    assert pod_field("affinity", affinity=given) == [given, given | {"nodeAffinity": preferred | own}]


def test_labels_and_annotations_are_text_and_stay_out_of_the_selectors():
    texts = {f"text{number}": text for number, text in enumerate(HARD_TEXTS)}
    labels = {"team": 7, "app.kubernetes.io/name": "weavemesh", "removed": None}
    changed = daemon_sets(podLabels=labels, podAnnotations=texts | {"port": 6782, "scrape": True})
    for spec, default in zip(changed, daemon_sets(), strict=True):
        assert spec["selector"] == default["selector"]
        own = default["template"]["metadata"].get("annotations", {})
        assert spec["template"]["metadata"] == {
            "labels": default["selector"]["matchLabels"] | {"team": "7"},
            "annotations": own | texts | {"port": "6782", "scrape": "true"},
        }


def test_extra_variables_follow_those_of_the_chart():
    entries = [{"name": f"TEXT{number}", "value": text} for number, text in enumerate(HARD_TEXTS)]
    entries.append({"name": "KUBERNETES_SERVICE_HOST", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}})
    environment = agent(rendered(extraEnv=[*entries, {"name": "NUMBER", "value": 20260101}]))["env"]
    assert environment == [*agent(plain())["env"], *entries, {"name": "NUMBER", "value": "20260101"}]


def test_an_extra_variable_replaces_a_fixed_one():
    names = {entry["name"] for entry in agent(plain())["env"]} - {"WEAVEMESH_HEALTH_ADDR", "WEAVEMESH_METRICS_ADDR"}
    entries = [
        {"name": name, "valueFrom": {"configMapKeyRef": {"name": "mine", "key": name}}} for name in sorted(names)
    ]
    assert [entry for entry in agent(rendered(extraEnv=entries))["env"] if entry["name"] in names] == entries


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"type": "OnDelete"}, {"type": "OnDelete"}),
        (
            {"rollingUpdate": {"maxUnavailable": "25%", "maxSurge": 0}},
            {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%"}},
        ),
    ],
)
def test_the_update_strategy_is_only_that_of_the_agents(given, expected):
    assert [spec["updateStrategy"] for spec in daemon_sets(updateStrategy=given)] == [expected, {"type": "OnDelete"}]


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": 1}}}, "only one agent"),
        ({"updateStrategy": {"rollingUpdate": {"maxSurge": "10%"}}}, "only one agent"),
        ({"updateStrategy": {"rollingUpdate": {"maxUnavailable": 0}}}, "maxUnavailable"),
        ({"updateStrategy": {"type": "Recreate"}}, "updateStrategy"),
        ({"podLabels": {"app.kubernetes.io/component": "agent"}}, "podLabels cannot change"),
        ({"podLabels": {"app.kubernetes.io/name": "cni"}}, "podLabels cannot change"),
        ({"nodeSelector": {"kubernetes.io/os": "windows"}}, "nodeSelector cannot change"),
        ({"podAnnotations": {"prometheus": {"io/scrape": True}}}, "podAnnotations"),
        ({"affinity": {"nodeaffinity": {}}}, "nodeaffinity"),
        ({"imagePullSecrets": "registry"}, "imagePullSecrets"),
        ({"extraEnv": {"A": "b"}}, "extraEnv"),
        ({"extraEnv": [{"name": "A"}, {"name": "A"}]}, "an earlier entry already sets"),
        ({"extraEnv": [{"name": "WEAVEMESH_HEALTH_ADDR"}]}, "healthPort already sets"),
        ({"extraEnv": [{"name": "WEAVEMESH_METRICS_ADDR"}]}, "metricsAddr already sets"),
        ({"extraEnv": [{"name": "WEAVEMESH_MTU"}], "options": {"mtu": 1380}}, "options.* already sets"),
        ({"extraEnv": [{"name": "KUBERNETES_SERVICE_PORT"}], "apiServer": "n1"}, "apiServer already sets"),
        ({"extraEnv": [{"name": "WEAVEMESH_ADMIN", "value": "wma1private-a2"}]}, "private admin key"),
    ],
)
def test_a_value_that_would_break_the_pods_is_refused(values, reason):
    with pytest.raises(Exception, match=reason):
        rendered(**values)
