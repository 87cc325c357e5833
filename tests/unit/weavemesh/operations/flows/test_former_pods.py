"""Tests that the agent remembers which pods previously held an address, up to a limit."""

from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from tests.unit.weavemesh.sample_directory import HERE, SampleDirectory
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.mesh.directory.versions import Versions
from weavemesh.operations.flows import former_pods
from weavemesh.operations.flows.former_pods import FormerPods, holder_at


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
            str(IPv4Address(address)): [pod.display_name for pod in pods if pod.display_name]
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
    monkeypatch.setattr(former_pods, "KEPT_MAX", 5)
    mesh.publish("1", quiet="10.1.0.2")
    mesh.publish("1")
    for number in range(10):
        mesh.publish("2", **{f"job{number}": "10.2.0.2"})
    assert mesh.gone() == {"10.1.0.2": ["shop/quiet"], "10.2.0.2": ["shop/job7", "shop/job8"]}


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(former_pods, "time", SimpleNamespace(time=lambda: clock.now))
    return clock


def holder(mesh, address, at):
    pod = holder_at(mesh.former.departures(), int(IPv4Address(address)), at)
    return "current" if pod is None else pod.display_name


def test_nobody_is_named_for_the_moment_in_which_another_host_reused_an_address(mesh, clock):
    mesh.publish("1", a="10.1.0.2")
    mesh.publish("1", b="10.1.0.2")
    assert [holder(mesh, "10.1.0.2", clock.now + offset) for offset in (-5, -0.5, 1)] == ["shop/a", None, "current"]


def test_a_container_that_exits_before_its_labels_arrive_keeps_its_connections(mesh, clock):
    address = IPv4Address("10.1.0.2")
    mesh.put("job", Entry(address, "3f2a", "container", is_described=False))
    mesh.former.note_own()
    mesh.withdraw("job")
    mesh.put("next", Entry(address, "77b1", "container", is_described=False))
    mesh.former.note_own()
    clock.now += 10
    mesh.put("next", Entry(address, "web", "container"))
    mesh.former.note_own()
    assert [holder(mesh, address, at) for at in (99, 105)] == ["3f2a", "current"]


def test_the_same_holds_for_a_container_on_another_host(mesh):
    def publish(entries, waiting):
        content, _ = document.encode(entries, stopped=waiting)
        mesh.former.note_document("1", mesh.versions.accept("1", content))

    address = IPv4Address("10.1.0.2")
    publish([], [Entry(address, "3f2a", "container")])
    publish([], [Entry(address, "77b1", "container")])
    publish([Entry(address, "web", "container")], [])
    assert mesh.gone() == {"10.1.0.2": ["3f2a"]}


def test_a_bridge_address_was_a_containers_only_while_it_was_in_the_mesh(mesh, clock):
    docker = Description("id", bridged=("172.18.0.2/16",), joined_at=50.0)
    mesh.put("db", Entry(IPv4Address("10.1.0.2"), "db", "container", description=docker))
    mesh.former.note_own()
    assert holder(mesh, "10.1.0.2", 40) is None, "an earlier agent knew who had it"
    mesh.withdraw("db")
    mesh.former.note_own()
    assert [holder(mesh, "172.18.0.2", at) for at in (40, 60, clock.now + 1)] == ["current", "db", "current"]
