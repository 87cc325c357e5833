"""Tests when a node reports that another node refuses the packets for its address."""

from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import Mock

from weavemesh.access.nodes import report
from weavemesh.access.nodes.plan import Plan
from weavemesh.base.grace import problems_after_grace

ADDRESSES = {"old": ip_address("10.1.0.1"), "new": ip_address("10.1.0.2"), "accepting": ip_address("10.1.0.3")}


def test_each_node_has_its_own_grace_period(monkeypatch):
    clock = SimpleNamespace(monotonic=Mock(return_value=0.0))
    monkeypatch.setattr(report, "time", clock)
    host = Mock()
    host.mesh.core.reachable.return_value = set(ADDRESSES)
    host.directory.attachment = lambda peer, _: b"10.1.0.3" if peer == "accepting" else b""
    nodes = report.Report(host)

    def sentences_at(now, *routed):
        clock.monotonic.return_value = now
        host.peers.routes.nodes = {ADDRESSES[name]: name for name in routed}
        nodes.update(Plan(tunnelled=host.peers.routes.nodes))
        return [problem.sentence for problem in problems_after_grace(nodes.problems())]

    assert sentences_at(0, "old", "accepting") == sentences_at(29, *ADDRESSES) == []
    assert sentences_at(31, *ADDRESSES) == ["the agent on old drops packets to its node's InternalIP"]


def test_only_a_node_whose_document_lacks_its_address_refuses_it():
    host = Mock()
    host.directory.hosts.return_value = "old", "accepting"
    host.directory.attachment = lambda peer, _: b"10.1.0.3" if peer == "accepting" else b""
    host.peers.routes.nodes = {address: name for name, address in ADDRESSES.items()}
    nodes = report.Report(host)
    nodes.update(Plan(tunnelled=host.peers.routes.nodes))
    assert nodes.refused() == {ADDRESSES["old"]}
