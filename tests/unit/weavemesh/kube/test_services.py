"""Tests that a Service is found by each of its names, and resolves to its ready pods and their target ports."""

import pytest

from tests.unit.weavemesh.kube.fake_cluster import FakeCluster
from weavemesh.base.errors import UserError
from weavemesh.kube.cluster_api import SERVICES, endpoint_slices
from weavemesh.kube.services import Backend, backends_of, find_service
from weavemesh.operations.status.why_service import wrong_port


def shop(*, version="v1", **spec):
    cluster = FakeCluster()
    ports = [{"name": "sql", "port": 80}, {"name": "admin", "port": 81}]
    cluster.put_other(
        SERVICES, metadata={"name": "db", "namespace": "shop"}, spec={"clusterIP": "10.96.0.9", "ports": ports, **spec}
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
    service = find_service(cluster, text)
    return backends_of(cluster, service, port) if service else []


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
    service = find_service(cluster, "db", namespace="lab")
    assert service and service.display_name == "lab/db"
    with pytest.raises(UserError, match="2 Services"):
        find_service(cluster, "db")


def test_it_is_said_why_a_service_leads_nowhere():
    with pytest.raises(UserError, match="does not forward udp/80; use tcp/80 or tcp/81"):
        backends(shop(), port=("udp", 80))
    with pytest.raises(UserError, match="no ready pod"):
        backends(shop(), port=("tcp", 81))
    with pytest.raises(UserError, match="another name for example"):
        backends(shop(externalName="example.com"))
