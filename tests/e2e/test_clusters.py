"""Two clusters and a plain host in one mesh, with real packets. The tests tell the agents what an API server would.

`tests/kubernetes/test_clusters.py` has real clusters. This file also runs on the kernel's WireGuard.
"""

import json
from types import SimpleNamespace

import msgspec
import pytest

from tests.toolkit.agent import addresses_of, resolve, share_secret, undisturbed, wait_until_connected, without_ids
from tests.toolkit.lab import wait_until
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import CLUSTER_LABEL, Endpoint, NamedPort, PodDetails

pytestmark = pytest.mark.root

PORT = 5432


def start(machine, node, name):
    nickname = node.partition("/")[2]
    variables = {"WM_TEST_NODE": node, "WEAVEMESH_NICKNAME": nickname, "WEAVEMESH_CLUSTER_NAME": name}
    start_node(machine, *["192.0.2.1"] * (node != "uid-east/n1"), **variables)


def describe(machine, *names, exports=None, labels=None):
    pods = (PodDetails("demo", name, {"app": name, **(labels or {})}, (), exports=exports) for name in names)
    machine.agent.ask(SET_PODS, PodsRequest(pods=tuple(pods)))


def apply(machine, *specs):
    """Each spec is that of a NetworkPolicy for the pod db, or with a tier that of a ClusterNetworkPolicy."""
    objects = [
        {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy", "metadata": {"name": "all"}}
        if "tier" in spec
        else {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "db", "namespace": "demo"},
        }
        for spec in specs
    ]
    encoded = (msgspec.json.encode({**head, "spec": spec}) for head, spec in zip(objects, specs, strict=True))
    request = ClusterPoliciesRequest(objects=tuple(map(msgspec.Raw, encoded)), namespaces={"demo": {}})
    machine.agent.ask(SET_CLUSTER_POLICIES, request)


def admitting(labels):
    return {
        "podSelector": {"matchLabels": {"app": "db"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": labels}}]}],
    }


@pytest.fixture(scope="module")
def mesh(module_lab):
    """The cluster east has no name yet. The pod web of west claims to be in east."""
    east1, east2, west1, plain, spare = machines = module_lab.lan("east1", "east2", "west1", "plain", "spare")
    share_secret(*machines)
    start(east1, "uid-east/n1", "")
    start(east2, "uid-east/n2", "")
    start(west1, "uid-west/n2", "west")
    plain.weavemesh("up", "192.0.2.1")
    db, near, far = east1.add_pod("db"), east2.add_pod("web"), west1.add_pod("web")
    describe(east1, "db")
    describe(east2, "web")
    describe(west1, "web", labels={CLUSTER_LABEL: "east"})
    wait_until_connected(db, near, far)
    return SimpleNamespace(east1=east1, east2=east2, west1=west1, plain=plain, spare=spare, db=db, near=near, far=far)


@pytest.fixture(scope="module")
def named(mesh):
    """Name the cluster east while a policy admits one of its pods."""
    apply(mesh.east1, admitting({"app": "web"}))
    assert_admitted(mesh, mesh.near, mesh.far)
    assert "this cluster has no name" in " ".join(mesh.east1.weavemesh("status").stdout.split())
    with undisturbed(mesh.near, mesh.db):
        for machine, node in ((mesh.east1, "uid-east/n1"), (mesh.east2, "uid-east/n2")):
            stop_node(machine)
            start(machine, node, "east")
            assert_admitted(mesh, mesh.near)
            tell_nodes([machine], {mesh.east1: (), mesh.east2: ()})
    return mesh


def assert_admitted(mesh, *admitted):
    """Wait until exactly these pods reach db, and `why` says the same."""

    def verdicts(pod):
        answer = mesh.east1.weavemesh("why", str(pod.ipv4), "demo/db", f"tcp/{PORT}").stdout
        seconds = 10 if pod in admitted else 0.3
        packets = (pod.reaches(str(address), PORT, seconds=seconds) for address in (mesh.db.ipv4, mesh.db.ipv6))
        return {"ingress is allowed" in answer, *packets}

    for pod in (mesh.near, mesh.far):
        wait_until(lambda pod=pod: verdicts(pod) == {pod in admitted}, what=f"the verdict for {pod.machine.name}")


def test_selectors_keep_to_their_cluster_unless_they_name_another(named):
    apply(named.east1, admitting({"app": "web"}))
    assert_admitted(named, named.near)
    remedy = named.east1.weavemesh("why", "west/demo/web", "demo/db", f"tcp/{PORT}").stdout
    assert f"rule for app=web,{CLUSTER_LABEL}=west" in " ".join(remedy.split())
    apply(named.east1, admitting({"app": "web", CLUSTER_LABEL: "west"}))
    assert_admitted(named, named.far)


def test_a_deny_rule_matches_every_cluster(named):
    web = {"pods": {"podSelector": {"matchLabels": {"app": "web"}}}}
    deny = {
        "tier": "Admin",
        "priority": 1,
        "subject": {"namespaces": {}},
        "ingress": [{"action": "Deny", "from": [web]}],
    }
    apply(named.east1, deny)
    assert_admitted(named)
    deny["ingress"][0]["from"] = [{"namespaces": {"matchLabels": {CLUSTER_LABEL: "west"}}}]
    apply(named.east1, deny)
    assert_admitted(named, named.near)


def test_a_host_that_no_node_object_names_is_not_admitted_even_after_a_restart(named):
    apply(named.east1, admitting({"app": "web"}))
    tell_nodes([named.east1], {named.east1: ()})
    assert_admitted(named)
    stop_node(named.east1)
    start(named.east1, "uid-east/n1", "east")
    assert_admitted(named)
    answer = named.east1.weavemesh("why", str(named.near.ipv4), "demo/db", f"tcp/{PORT}").stdout
    assert "no Node object confirms that n2.east" in " ".join(answer.split())
    tell_nodes([named.east1], {named.east1: (), named.east2: ()})
    assert_admitted(named, named.near)


def test_every_host_resolves_the_ready_pods_of_an_exported_service(named):
    def wait_for(**pods_by_suffix):
        for suffix, pods in pods_by_suffix.items():
            name, wanted = f"api.demo.{suffix}.svc".replace("all.", ""), sorted(str(pod.ipv4) for pod in pods)
            for place in (named.plain, named.db):
                wait_until(lambda: sorted(resolve(place, name)) == wanted, what=name)  # noqa: B023

    apply(named.east1)
    describe(named.east2, "web", exports={"api": False})
    describe(named.west1, "web", exports={"api": True})
    wait_for(all=[named.near, named.far], east=[named.near], west=[named.far])
    ipv6 = named.plain.run("dig", "+short", "@169.254.1.1", "AAAA", "api.demo.svc.mesh.internal").stdout
    assert ipv6.split() == [str(named.far.ipv6)]
    answer = named.east1.weavemesh("why", "demo/db", "api.demo.svc.mesh.internal", "tcp/80").stdout
    assert "leads to east/demo/web" in answer and "leads to west/demo/web" in answer
    describe(named.east2, "web", exports={})
    wait_for(all=[named.far], east=[])
    stop_node(named.west1)
    start(named.west1, "uid-west/n2", "west")
    describe(named.west1, "web", exports=None)
    wait_for(all=[named.far])


def test_pods_of_a_headless_service_have_names_that_policies_and_why_know(named):
    def dig(*query):
        return sorted(named.db.run("dig", "+short", "+nocookie", "@169.254.1.1", *query).stdout.splitlines())

    def why(name, port):
        return " ".join(named.east1.weavemesh("why", "demo/db", name, f"tcp/{port}").stdout.split())

    apply(named.east1)
    endpoints = {"api": Endpoint("web-0", (NamedPort("sql", "TCP", PORT),))}
    for node in (named.east2, named.west1):
        pod = PodDetails("demo", "web", {"app": "web"}, (), exports={"api": True}, endpoints=endpoints)
        node.agent.ask(SET_PODS, PodsRequest(pods=(pod,)))
    stop_node(named.west1)
    start(named.west1, "uid-west/n2", "west")
    describe(named.west1, "web", exports=None)
    near, far = (f"web-0.api.demo.{cluster}.svc.mesh.internal" for cluster in ("east", "west"))
    aliases = [f"web-0.{cluster}.api.demo.svc.mesh.internal" for cluster in ("east", "west")]
    query, records = ("SRV", "_sql._tcp.api.demo.svc.mesh.internal"), [f"0 1 {PORT} {name}." for name in aliases]
    wait_until(lambda: dig(*query) == dig("+tcp", *query) == records, what="both SRV records")
    assert dig("-x", str(named.far.ipv6)) == [f"{far}."]
    assert f"tcp/80 is probably closed: the pod serves tcp/{PORT}" in why("api.demo.svc.mesh.internal", 80)
    assert "closed" not in why(far, PORT)
    rules = [
        {"action": "Accept", "to": [{"domainNames": ["*.api.demo.west.svc.mesh.internal"]}]},
        {"action": "Deny", "to": [{"namespaces": {}}]},
    ]
    apply(named.east1, {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": rules})
    assert "egress is allowed" in why(far, PORT) and "egress is denied" in why(near, PORT)
    assert named.db.reaches(*dig(far), PORT, seconds=10) and not named.db.reaches(*dig(near), PORT, seconds=0.3)
    rules[0]["to"] = [{"domainNames": ["*.east.api.demo.svc.mesh.internal"]}]
    apply(named.east1, {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": rules})
    assert "egress is allowed" in why(aliases[0], PORT) and "egress is denied" in why(aliases[1], PORT)
    assert named.db.reaches(*dig(aliases[0]), PORT, seconds=10)


def test_commands_show_the_cluster_and_prefer_their_own(named):
    apply(named.east1)
    east1 = named.east1
    wait_until(lambda: east1.status()["ok"], what="all to be well")
    status = east1.weavemesh("status").stdout
    assert "east (this one, 2 nodes), west (1 node)" in status and "is the name of" not in status
    assert [line.split()[0] for line in status.splitlines() if "direct" in line] == ["n2.east", "plain", "n2.west"]
    assert f"{named.near.ipv4} (demo/web) is on n2.east" in east1.weavemesh("why", "demo/db", "demo/web").stdout
    for text, host in (("n2", "n2.east"), ("n2.west", "n2.west"), ("west/demo/web", "n2.west")):
        assert f"packets to {host} " in without_ids(east1.weavemesh("why", text).stdout)
    assert "2 addresses are called" in named.plain.weavemesh("why", "demo/web", check=False).stderr
    assert resolve(named.plain, "n2.west") == addresses_of(named.west1)[:1]
    assert named.far.answers(str(named.db.ipv4))
    flows = json.loads(east1.weavemesh("flows", "--json").stdout)
    assert ("west", "east") in [(flow["source_cluster"], flow["destination_cluster"]) for flow in flows]
    assert "west/demo/web" in east1.weavemesh("flows").stdout


def test_a_node_that_replaces_a_removed_one_gets_its_name(named):
    old = named.west1.status()["agent"]["name"]
    stop_node(named.west1)
    named.west1.run("ip", "link", "set", "eth0", "down")
    start(named.spare, "uid-west/n2", "west")
    wait_until(lambda: not resolve(named.plain, old), what="the old node to be down")
    assert resolve(named.plain, "n2.west") == []
    wait_until(lambda: named.east1.weavemesh("rmpeer", old, check=False).returncode == 0, what="the removal")
    wanted = addresses_of(named.spare)[:1]
    wait_until(lambda: resolve(named.plain, "n2.west") == resolve(named.spare, "n2.west") == wanted, what="the name")
