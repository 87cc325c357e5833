"""A host with 250 containers publishes each change without waiting for a limit. Time is simulated."""

import random
from functools import partial
from ipaddress import IPv4Address

import pytest

from gossip import DocumentChanged, Excess, MeshOptions, NameOwners
from tests.simulation import gossip_simulator
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry


class Hosts(gossip_simulator.GossipSimulator):
    """Two proven hosts. It counts the versions of the second one's document that reach the first."""

    def __init__(self):
        super().__init__(host_count=2, delay_s=(0.002, 0.01), has_documents=True)
        self.versions, self.excess = 0, []
        self.start_all()
        self.run(20)
        first, busy = (host.name for host in self.hosts)
        for host in self.hosts:
            self.feed(host, NameOwners(frozenset((first, busy)), {first: (first,), busy: (first, busy)}))

    def perform(self, host, output):
        self.versions += host is self.hosts[0] and output == DocumentChanged(self.hosts[1].name)
        if isinstance(output, Excess):
            self.excess.append(output)
        super().perform(host, output)


def container(number):
    """Return a container with four unique labels, each as long as a SHA-256 digest."""
    rng = random.Random(number)
    labels = {f"label{index}": rng.randbytes(32).hex()[:63] for index in range(4)}
    return Entry(IPv4Address("10.32.0.1") + number, f"web-{number}", "container", labels=labels)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "per_second"),
    [([(0, end) for end in range(201, 251)], 2), ([(step // 2, (step + 499) // 2) for step in range(500)], 4)],
    ids=["50 starts in a row", "two starts and two stops a second"],
)
def test_each_change_reaches_the_other_host(monkeypatch, changes, per_second):
    monkeypatch.setattr(gossip_simulator, "MeshOptions", partial(MeshOptions, document_weight=document.weight))
    containers = [container(number) for number in range(500)]
    sim = Hosts()
    before = sim.versions
    for start, end in changes:
        sim.publish_document(sim.hosts[1], document.encode(containers[start:end])[0])
        sim.run(1 / per_second)
    assert sim.versions - before == len(changes)
    assert not sim.excess
