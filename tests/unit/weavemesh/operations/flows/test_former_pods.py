"""Tests that the agent remembers which pods previously held an address, up to a limit."""

from ipaddress import IPv4Address

import pytest

from tests.unit.weavemesh.sample_directory import HERE, SampleDirectory
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.versions import Versions
from weavemesh.operations.flows import former_pods
from weavemesh.operations.flows.former_pods import FormerPods


class Mesh(SampleDirectory):
    """A fake directory in which host N owns 10.N.0.0/16."""

    def __init__(self):
        super().__init__()
        self.versions = Versions()
        self.former = FormerPods(self, HERE)

    def owner(self, address):
        return str(address.packed[1])

    def publish(self, host, **pods):
        entries = [Entry(IPv4Address(address), name, "pod", "shop") for name, address in pods.items()]
        content, _ = document.encode(entries)
        self.former.note_document(host, self.versions.accept(host, content))

    def gone(self):
        departures = self.former.departures()
        return {
            str(IPv4Address(address)): [display_name for _, display_name in pods]
            for address, pods in departures.items()
        }


@pytest.fixture
def mesh():
    return Mesh()


def test_each_pod_that_has_left_an_address_is_remembered_in_order(mesh):
    mesh.publish("1", a="10.1.0.2", stays="10.1.0.3")
    assert mesh.gone() == {}
    mesh.publish("1", b="10.1.0.2", stays="10.1.0.3")
    mesh.publish("1", stays="10.1.0.3")
    assert mesh.gone() == {"10.1.0.2": ["shop/a", "shop/b"]}


def test_a_host_cannot_name_the_connections_of_another_hosts_address(mesh):
    mesh.publish("1", forged="10.2.0.2")
    mesh.publish("1")
    assert mesh.gone() == {}


def test_a_busy_host_loses_only_its_own_former_pods(mesh, monkeypatch):
    monkeypatch.setattr(former_pods, "KEPT_MAX", 3)
    mesh.publish("1", quiet="10.1.0.2")
    mesh.publish("1")
    for number in range(10):
        mesh.publish("2", **{f"job{number}": "10.2.0.2"})
    assert mesh.gone() == {"10.1.0.2": ["shop/quiet"], "10.2.0.2": ["shop/job7", "shop/job8"]}
