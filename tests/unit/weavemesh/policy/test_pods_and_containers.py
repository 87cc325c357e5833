"""Tests rules between the pods of clusters and the containers of plain hosts, and the advice for them."""

import re
from ipaddress import IPv4Address

import pytest
import yaml
from msgspec.structs import replace

from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry
from weavemesh.policy.advice import advised
from weavemesh.policy.cluster_scope import scoped
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.read import read, selects_pods
from weavemesh.policy.ineffective import ineffective_rules
from weavemesh.policy.model import DIRECTIONS, NAMESPACE_NAME, Policies
from weavemesh.policy.selector import Selector


def end(namespace="", cluster=None, *, number=3, **labels):
    address = IPv4Address(f"10.32.0.{number}")
    labels = (labels or {"app": "web"}) | ({CLUSTER_LABEL: cluster} if cluster else {})
    return Endpoint(address, Entry(address, "x", "pod" if namespace else "container", namespace, labels), is_mesh=True)


PEERS = {
    "east": end("shop", "east"),
    "west": end("shop", "west"),
    "unnamed": end("shop"),
    "lab": end("lab", "east"),
    "api": end("shop", "east", app="api"),
    "container": end(),
    "tool": end(app="tool"),
}
PLAIN = "plain host"


def selector(text):
    """Convert `kubectl -l` syntax, in which `cluster` and `name` stand for the two well-known labels."""
    keys = {"cluster": CLUSTER_LABEL, "name": NAMESPACE_NAME}
    return {
        "matchExpressions": [
            {"key": keys.get(part.key, part.key), "operator": part.operator, "values": list(part.values)}
            for part in Selector.parse(text).requirements
        ]
    }


def peer(pods, namespaces=None):
    return {"podSelector": selector(pods)} | ({} if namespaces is None else {"namespaceSelector": selector(namespaces)})


def short(peers):
    peers = yaml.safe_load(peers)
    return {"policies": {"db": {"for": "any", "in": [{"from": peers}], "out": [{"to": peers}]}}}


def network_policy(*selectors, namespace=""):
    spec = {"ingress": [{"from": [peer(*selectors)]}], "egress": [{"to": [peer(*selectors)]}]}
    return {"kind": "NetworkPolicy", "metadata": {"name": "db", "namespace": namespace}, "spec": spec}


def admin(*rules):
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}}
    for direction, key in (("ingress", "from"), ("egress", "to")):
        spec[direction] = [{"action": action, key: [{"pods": peer(*selectors)}]} for action, *selectors in rules]
    return {"kind": "ClusterNetworkPolicy", "metadata": {"name": "all"}, "spec": spec}


def decide(document, other, direction, *, on):
    """Evaluate a connection of a container on a plain host, or of a pod in the cluster with the name `on`."""
    (policy,) = read(document, is_local=on == PLAIN)
    policies = Policies((policy if on == PLAIN else scoped(policy, on),))
    own = end(number=2) if on == PLAIN else end("shop", on, number=2)
    return evaluate(policies, *((other, own) if direction == "ingress" else (own, other)), "tcp", 80, direction)


def admitted(document, *, on=PLAIN):
    (names,) = {
        " ".join(name for name, other in PEERS.items() if decide(document, other, direction, on=on).allowed)
        for direction in DIRECTIONS
    }
    return names


@pytest.mark.parametrize(
    ("document", "wanted"),
    [
        (short("{namespace: shop, labels: app=web}"), "east west unnamed"),
        (short("{namespace: shop, cluster: east}"), "east api"),
        (short("{cluster: [east, west], labels: app=web}"), "east west lab"),
        (short("[app=tool, {namespace: [lab, ops]}]"), "lab tool"),
        (short("{cluster: [west, plain.hosts], labels: app=web}"), "west container"),
        (network_policy("app=web", "name=shop,cluster=west"), "west"),
        (network_policy("app=web,cluster=west", "name=shop"), "west"),
        (network_policy("", "name!=shop"), "lab"),
        (admin(("Deny", "", "cluster=east")), "west unnamed container tool"),
        (admin(("Accept", "", "name=lab"), ("Deny", "", "")), "lab"),
    ],
)
def test_a_plain_host_selects_the_pods_whose_namespace_or_cluster_it_names(document, wanted):
    assert admitted(document) == wanted
    assert selects_pods(document)
    assert not [*ineffective_rules(*read(document, is_local=True))]


@pytest.mark.parametrize(
    ("document", "wanted"),
    [
        (short("app=web"), "container"),
        (short(f"{CLUSTER_LABEL}=east"), ""),
        (network_policy("app=web"), "container"),
        (network_policy("", ""), "container tool"),
        (network_policy("cluster=east", ""), ""),
        (admin(("Deny", "", "")), ""),
        (admin(("Deny", "app=web", "")), "api tool"),
        (admin(("Accept", "app=web", ""), ("Deny", "", "")), "container"),
        (admin(("Pass", "app=web", ""), ("Deny", "", "")), "container"),
    ],
)
def test_released_selectors_admit_no_pod_but_deny_them(document, wanted):
    assert admitted(document) == wanted
    assert not selects_pods(document)


@pytest.mark.parametrize(
    ("document", "error"),
    [
        (short("{labels: app=web}"), "names no `namespace` or `cluster`"),
        (short("{namespace: ''}"), "not the name of a namespace"),
        (short("{namespace: [], cluster: east}"), "not the name of a namespace"),
        (short("{namespace: shop, cluster: '*'}"), "not the name of a cluster"),
        (short("{namespace: shop, cluster: }"), "is empty"),
        (short("{namespace: shop, labels: app=web,tier=a}"), "unknown field `tier=a`"),
        (short("{namespace: shop, labels: '!job-name'}"), "nodes do not publish"),
        (short("namespace:shop"), "select pods like"),
        (network_policy("", "name=shop,team=a"), "know only its name"),
    ],
)
def test_selectors_that_cannot_work_are_refused(document, error):
    with pytest.raises(PolicyInvalid, match=error):
        read(document, is_local=True)


@pytest.mark.parametrize(
    ("document", "count"),
    [
        (short(f"app=web,{CLUSTER_LABEL}=east"), 1),
        (short("{namespace: any}"), 1),
        (short("[app=web, {namespace: shop, labels: '!test'}]"), 0),
        (admin(("Deny", "app!=web", "")), 0),
        (admin(("Deny", "cluster=west", "")), 0),
    ],
)
def test_only_likely_mistakes_get_a_warning(document, count):
    assert len([*ineffective_rules(*read(document, is_local=True))]) == count


@pytest.mark.parametrize("cluster", ["east", None])
@pytest.mark.parametrize(
    ("selectors", "wanted"),
    [
        (("app=web,cluster=plain.hosts",), "container"),
        (("", "cluster=plain.hosts"), "container tool"),
        (("app=web,cluster in (west, plain.hosts)",), "west container"),
        (("cluster=plain.hosts", "name=shop"), ""),
        (("cluster=plain.hosts", "cluster!=plain.hosts"), ""),
        (("app=web,cluster",), "east west"),
        (("app=web,cluster!=east", ""), "west unnamed"),
        (("app=web,!cluster", ""), "unnamed"),
    ],
)
def test_a_cluster_admits_containers_only_by_the_reserved_value(cluster, selectors, wanted):
    assert admitted(network_policy(*selectors, namespace="shop"), on=cluster) == wanted


def test_a_cluster_denies_containers_by_the_reserved_value_and_no_pod_can_take_it():
    assert admitted(admin(("Deny", "", "cluster=plain.hosts")), on="east") == "east west unnamed lab api"
    document = network_policy("cluster=plain.hosts", namespace="shop")
    assert not decide(document, end("shop", "plain.hosts"), "ingress", on=None).allowed


@pytest.mark.parametrize("direction", DIRECTIONS)
@pytest.mark.parametrize(("on", "is_short"), [(PLAIN, True), (PLAIN, False), ("east", False), (None, False)])
def test_each_advised_rule_is_accepted_and_works(on, is_short, direction):
    def written(advice):
        selectors = advice.split(" in the namespace ")
        selectors[1:] = (f"name={name}" for name in selectors[1:])
        return short(advice) if is_short else network_policy(*selectors, namespace="" if on == PLAIN else "shop")

    for other in (*PEERS.values(), end("no", "1"), end(app="a,b", team="x"), end(app="Müller & Co", team="x")):
        remedy = decide(written("app=none"), other, direction, on=on).remedy
        advice = re.fullmatch(f"add an {direction} rule for (.*) and tcp/80 to .*db", remedy)[1]
        assert advice.isascii() and decide(written(advice), other, direction, on=on).allowed, advice


def test_no_selector_is_advised_for_unknown_labels():
    unknown = replace(PEERS["east"], entry=replace(PEERS["east"].entry, is_described=False))
    assert "until its labels are known" in decide(short("app=web"), unknown, "ingress", on=PLAIN).remedy


@pytest.mark.parametrize(("document", "advice"), [(short("a"), "domain:a.io"), (network_policy("a"), "domainNames")])
def test_a_domain_is_advised_in_a_form_that_has_domains(document, advice):
    policies, ends = Policies(read(document, is_local=True)), (end(), Endpoint(IPv4Address("203.0.113.1")))
    denied = evaluate(policies, *ends, "tcp", 80, "egress")
    assert advice in advised(denied, policies, ends, ("tcp", 80), name="a.io").remedy
    for name in ("nas", "a-.io"):
        assert f"the address of {name}" in advised(denied, policies, ends, ("tcp", 80), name=name).remedy
