"""Tests that the map merges both hosts' reports of a connection, and assigns each pod to its application."""

import pytest
from msgspec.structs import replace

from tests.toolkit.made_up_mesh import MadeUpMesh, shop
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.operations.ui import connections
from weavemesh.operations.ui.applications import application_of
from weavemesh.operations.ui.view import view


def shown(mesh):
    """Return the map's connections, keyed by (client name, server name)."""
    page = view(mesh.answers())
    return {(page.ends[row.client].name, page.ends[row.server].name): row for row in page.connections}


@pytest.fixture
def mesh():
    mesh = MadeUpMesh(3)
    mesh.web, mesh.db = mesh.add_pod("shop/web", 0), mesh.add_pod("shop/db", 1)
    return mesh


def test_what_both_hosts_report_counts_once_and_what_one_reports_twice_adds_up(mesh):
    mesh.connect(mesh.web, mesh.db, 5432, 1000.0, connections=3)
    mesh.connect(mesh.web, mesh.db, 5432, 500.0, service="10.96.0.10:5432")
    (row,) = shown(mesh).values()
    assert (row.port, row.state, row.count, row.bytes_per_s) == ("tcp/5432", "allowed", 4, 1500.0)


def test_both_addresses_of_a_pod_are_one_end(mesh):
    mesh.pods[1] = replace(mesh.db, addresses=(*mesh.db.addresses, "fd00::2"))
    mesh.connect(mesh.web, mesh.db, 80, 1.0)
    mesh.connect(mesh.web, mesh.db, 80, 2.0, destination="fd00::2")
    assert shown(mesh)["web", "db"].bytes_per_s == 3.0


def test_both_addresses_of_a_pod_that_is_gone_are_one_end(mesh):
    mesh.connect(mesh.web, "10.33.0.9", 80, 1.0)
    mesh.connect(mesh.web, "fd12:3456:789a::a21:9", 80, 2.0)
    assert {ends: row.bytes_per_s for ends, row in shown(mesh).items()} == {("web", "10.33.0.9"): 3.0}


def test_pods_containers_and_devices_are_told_apart(mesh):
    mesh.pods[1] = replace(mesh.db, kind="container", namespace="")
    mesh.add_pod("shop/laptop-2", 2, {DEVICE_LABEL: "true", "app": "web"})
    ends = [(end.kind, end.name, end.application) for end in view(mesh.answers()).ends if end.kind != "host"]
    assert ends == [("pod", "web", "web"), ("container", "db", "db"), ("device", "laptop-2", "")]


def test_a_connection_that_the_other_host_denies_is_denied_and_not_unanswered(mesh):
    mesh.deny(mesh.web, mesh.db, 5432, "closed")
    assert (shown(mesh)["web", "db"].state, shown(mesh)["web", "db"].policies) == ("denied", ("closed",))
    mesh.flows[mesh.db.peer].clear()
    assert shown(mesh)["web", "db"].state == "unanswered"


@pytest.mark.parametrize("change", [{"policies": ()}, {"at": 0.0}], ids=["allowed now", "long ago"])
def test_a_denial_that_is_over_is_not_shown(mesh, change):
    mesh.deny(mesh.web, mesh.db, 5432, "closed")
    mesh.flows = {peer.name: [] for peer in mesh.peers} | {
        mesh.db.peer: [replace(mesh.flows[mesh.db.peer][0], **change)]
    }
    assert shown(mesh) == {}


def test_a_host_speaks_only_for_its_own_pods(mesh):
    mesh.deny(mesh.web, mesh.db, 5432, "closed")
    mesh.connect(mesh.web, "198.51.100.7", 443)
    mesh.flows[mesh.peers[2].name] = [*mesh.flows.pop(mesh.db.peer), *mesh.flows.pop(mesh.web.peer)]
    assert shown(mesh) == {}


def test_servers_that_are_no_pods_have_the_best_name_that_is_known(mesh):
    mesh.connect(mesh.web, "198.51.100.7", 443, domain="api.example.com")
    for address in ("198.51.100.8", "169.254.1.1", "10.33.0.9", mesh.peers[1].addresses[0]):
        mesh.connect(mesh.web, address, 53)
    page = view(mesh.answers())
    assert [(page.ends[row.server].kind, page.ends[row.server].name) for row in page.connections] == [
        ("domain", "api.example.com"),
        ("outside", "198.51.100.8"),
        ("host", "node1"),
        ("unknown", "10.33.0.9"),
        ("host", "node2"),
    ]


def test_the_host_with_the_most_connections_loses_some_but_none_that_is_denied(mesh, monkeypatch):
    monkeypatch.setattr(connections, "FLOWS_MAX", 10)
    for port in range(1, 101):
        mesh.connect(mesh.db, "198.51.100.7", port)
    mesh.connect(mesh.web, "198.51.100.7", 1)
    mesh.deny(mesh.web, mesh.db, 5432, "closed")
    assert shown(mesh)["web", "db"].state == "denied"
    assert ("web", "198.51.100.7") in shown(mesh)
    assert view(mesh.answers()).left_out == 103 - 10


def test_the_pods_of_a_host_that_is_gone_stay():
    mesh = shop().answers().mesh
    lost = mesh.report.peers[3].name
    later = replace(mesh, names=tuple(name for name in mesh.names if name.peer != lost))
    assert sorted(later.with_pods_of_unreachable(mesh).names, key=repr) == sorted(mesh.names, key=repr)
    removed = replace(later, report=replace(mesh.report, peers=mesh.report.peers[:3]))
    assert removed.with_pods_of_unreachable(mesh) == removed


@pytest.mark.parametrize(
    ("display_name", "labels", "application"),
    [
        ("shop/x", {"app": "old", "app.kubernetes.io/name": "web"}, ("shop", "web")),
        ("cd/x", {"app.kubernetes.io/name": "argo", "app.kubernetes.io/component": "api"}, ("cd", "argo-api")),
        ("cd/x", {"app.kubernetes.io/name": "argo-api", "app.kubernetes.io/component": "api"}, ("cd", "argo-api")),
        ("kube-system/coredns-5d78c9869d-x7k2p", {"k8s-app": "kube-dns"}, ("kube-system", "kube-dns")),
        ("shop-db-1", {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}, ("shop", "db")),
        ("shop/web-5d78c9869d-x7k2p", {}, ("shop", "web")),
        ("shop/db-12", {}, ("shop", "db")),
        ("redis-cache", {"app": ""}, ("", "redis-cache")),
    ],
)
def test_the_application_of_a_pod(display_name, labels, application):
    assert application_of(MadeUpMesh(1).add_pod(display_name, 0, labels)) == application


def test_the_pods_of_a_removed_host_are_not_shown(mesh, monkeypatch):
    monkeypatch.setattr("weavemesh.operations.ui.view.departed_peers", lambda *_: {mesh.db.peer})
    page = view(mesh.answers())
    assert {end.host for end in page.ends} == {host.id for host in page.hosts}


def test_an_address_outside_is_a_client_a_server_and_a_domain_apart(mesh):
    mesh.connect(mesh.web, "198.51.100.7", 443)
    mesh.connect(mesh.web, "198.51.100.7", 443, domain="example.com")
    mesh.connect(mesh.web, mesh.web, 443, source="198.51.100.7", source_name=None)
    assert [end.kind for end in view(mesh.answers()).ends if end.host is None] == ["outside", "domain", "outside"]


def test_a_multicast_group_need_not_answer(mesh):
    mesh.connect(mesh.web, "224.0.0.251", 5353, protocol="udp", state="unanswered")
    assert shown(mesh)["web", "224.0.0.251"].state == "allowed"


def test_the_quietest_connections_are_left_out(mesh, monkeypatch):
    monkeypatch.setattr(connections, "FLOWS_MAX", 1)
    mesh.connect(mesh.web, "198.51.100.1", 443, 1.0)
    mesh.connect(mesh.web, "198.51.100.2", 443, 2.0)
    assert list(shown(mesh)) == [("web", "198.51.100.2")]


def test_odd_values_of_one_host_do_no_harm(mesh):
    mesh.connect(mesh.web, "no address", 80, state=None, at=-1e308, verdict="denied", policies=("closed",))
    mesh.connect(mesh.db, "no address", 80, state="unanswered")
    answers = mesh.answers()
    report = replace(answers.mesh.report, ipam=replace(answers.mesh.report.ipam, range=""))
    hosts = (replace(answers.hosts[0], at=1e308), *answers.hosts[1:])
    assert len(view(replace(answers, mesh=replace(answers.mesh, report=report), hosts=hosts)).connections) == 1


def test_the_connections_of_an_earlier_pod_are_not_those_of_the_next_one_with_its_address(mesh):
    mesh.deny(replace(mesh.web, name="earlier"), mesh.db, 5432, "closed")
    mesh.connect(mesh.web, mesh.db, 5432)
    states = {ends: row.state for ends, row in shown(mesh).items()}
    assert states == {("shop/earlier", "db"): "denied", ("web", "db"): "allowed"}


def test_ended_connections_have_traffic_but_are_not_open(mesh):
    mesh.connect(mesh.web, mesh.db, 5432, 100.0, connections=2)
    mesh.connect(mesh.web, mesh.db, 5432, 50.0, connections=30, state="ended")
    assert (shown(mesh)["web", "db"].count, shown(mesh)["web", "db"].bytes_per_s) == (2, 150.0)


@pytest.mark.parametrize("name", ["blog/db", None])
def test_a_connection_to_the_previous_user_of_an_address_is_not_shown_for_the_listed_pod(mesh, name):
    mesh.connect(mesh.web, mesh.db, 5432, destination_name=name)
    assert list(shown(mesh)) == [("web", name or mesh.db.addresses[0])]


def test_a_removed_container_is_not_outside_the_mesh(mesh):
    mesh.connect(mesh.web, "172.18.0.3", 80, destination_name="bridged")
    mesh.connect(mesh.web, "10.33.0.9", 80, domain="db.example.com")
    page = view(mesh.answers())
    assert [page.ends[row.server].kind for row in page.connections] == ["unknown", "unknown"]


def test_a_busy_pod_does_not_hide_the_connections_of_a_quiet_one(mesh, monkeypatch):
    monkeypatch.setattr(connections, "FLOWS_MAX", 10)
    quiet = replace(mesh.web, name="quiet", addresses=("10.32.0.250",))
    mesh.connect(quiet, "198.51.100.1", 443, 1.0)
    for port in range(1, 101):
        mesh.connect(mesh.web, "198.51.100.2", port, 2.0)
    assert ("shop/quiet", "198.51.100.1") in shown(mesh)
