"""Tests that a Service is found by each of its names and addresses, and resolves to its pods and their target ports."""

import pytest

from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from weavemesh.base.errors import UserError
from weavemesh.kube.cluster_api import SERVICES, endpoint_slices
from weavemesh.kube.services import (
    Backend,
    backends_of,
    external_frontend,
    find_service,
    list_services,
    node_port_frontend,
    own_frontend,
)
from weavemesh.operations.status.why_service import wrong_port


def shop(*, version="v1", ingress=(), **spec):
    cluster = FakeCluster()
    ports = [{"name": "sql", "port": 80, "nodePort": 30080}, {"name": "admin", "port": 81}]
    cluster.put_other(
        SERVICES,
        metadata={"name": "db", "namespace": "shop"},
        spec={"clusterIP": "10.96.0.9", "ports": ports, **spec},
        status={"loadBalancer": {"ingress": ingress}},
    )
    for service, family, prefix in (("db", "IPv6", "fd00::"), ("db", "IPv4", "10.32.0."), ("web", "IPv4", "10.32.1.")):
        cluster.put_other(
            endpoint_slices("shop", version=version),
            metadata={"name": service + family, "labels": {"kubernetes.io/service-name": service}},
            addressType=family,
            ports=[{"name": "sql", "port": 5432}],
            endpoints=[
                {"addresses": [f"{prefix}1"], "targetRef": {"namespace": "shop", "name": f"{service}-1"}},
                {"addresses": [f"{prefix}2"], "conditions": {"ready": False}},
            ],
        )
    return cluster


def backends(cluster, text="db", port=("tcp", 80)):
    """Return the ready IPv4 endpoints."""
    service = find_service(list_services(cluster), text)
    listed = backends_of(cluster, own_frontend(service, text, port)) if service else []
    return [backend for backend in listed if backend.is_ready and ":" not in backend.address]


@pytest.mark.parametrize("text", ["db", "shop/db", "svc/db", "db.shop", "db.shop.svc.cluster.local.", "10.96.0.9"])
def test_each_name_leads_to_the_ready_pods(text):
    for version in ("v1", "v1beta1"):
        assert backends(shop(version=version), text) == [
            Backend("shop/db-1", "10.32.0.1", ("tcp", 5432), (("tcp", 5432),))
        ]


def test_other_names_lead_nowhere():
    assert not any(backends(shop(), text) for text in ("lab/db", "db.lab", "db-1", "db.shop.example.com"))


def test_a_headless_service_translates_no_port():
    (backend,) = backends(shop(clusterIP="None"))
    assert backend.port == ("tcp", 80)
    assert "serves tcp/5432" in wrong_port(backend.port, backend.target_ports)[0]
    assert wrong_port(("icmp", None), backend.target_ports) == wrong_port(backend.port, ()) == []


def test_a_short_name_is_in_the_namespace_of_the_client():
    cluster = shop()
    cluster.others[SERVICES]["other"] = {"metadata": {"name": "db", "namespace": "lab"}}
    service = find_service(list_services(cluster), "db", namespace="lab")
    assert service and service.display_name == "lab/db"
    with pytest.raises(UserError, match="2 Services"):
        find_service(list_services(cluster), "db")


def test_it_is_said_why_a_service_leads_nowhere():
    with pytest.raises(UserError, match="does not forward udp/80; use tcp/80 or tcp/81"):
        backends(shop(), port=("udp", 80))
    with pytest.raises(UserError, match="a node's address for its node port"):
        backends(shop(), port=("tcp", 30080))
    assert not backends(shop(), port=("tcp", 81))
    with pytest.raises(UserError, match="another name for example"):
        backends(shop(externalName="example.com"))


def test_an_address_fixes_the_family_and_a_name_has_both():
    (service,) = list_services(shop(clusterIPs=["10.96.0.9", "fd96::9"]))
    for text, client, versions in (("db", "web", (4, 6)), ("fd96::9", "web", (6,)), ("db", "fd00::7", (6,))):
        assert own_frontend(service, text, None, client=client).versions == versions
    with pytest.raises(UserError, match="no IPv6 address"):
        own_frontend(list_services(shop())[0], "db", None, client="fd00::7")


def test_kube_proxy_translates_only_the_ports_and_families_of_the_service_and_no_proxy():
    ingress = [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "Proxy"}, {"hostname": "lb.example.com"}]
    services = list_services(shop(externalIPs=["192.0.2.3", "2001:db8::3"], ingress=ingress))
    frontends = [external_frontend(services, name, ("tcp", 80)) for name in services[0].outside_names]
    assert [frontend and frontend.kind for frontend in frontends] == ["external", None, "load-balancer", None, None]
    assert not external_frontend(services, "192.0.2.1", ("udp", 80))
    assert node_port_frontend(services, node("n1"), "10.0.0.1", ("tcp", 30080)).port_name == "sql"
    assert not node_port_frontend(services, node("n1"), "fd10::1", ("tcp", 30080))
    assert not node_port_frontend(services, node("n1"), "10.0.0.1", ("tcp", 80))


def test_source_ranges_apply_to_their_own_family():
    (service,) = list_services(shop(loadBalancerSourceRanges=[" 192.0.2.7/24", "nonsense"]))
    assert (list(map(str, service.source_ranges(4))), service.source_ranges(6)) == (["192.0.2.0/24"], [])
