"""What the live map shows of each host and connection."""

from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.sample_flow_api import FLOW
from weavemesh.directory.requests import NameStatus
from weavemesh.flows.requests import Flows
from weavemesh.status.report import PathStatus
from weavemesh.ui.view import FLOWS_MAX, Container, Indirect, view

OURS, SECOND, THIRD = sample.peers()


def shown(*peers, paths=()):
    report = replace(sample.sound_report(), peers=peers, router=replace(sample.router(), indirect=paths))
    return view(report, (), Flows(flows=()))


def host(peer):
    return shown(OURS, THIRD, peer).hosts[2]


def test_the_tunnel_of_each_host():
    assert shown(OURS).hosts[0].tunnel == "none"
    assert (host(SECOND).tunnel, host(SECOND).rtt_ms) == ("direct", SECOND.rtt_ms)
    relayed = host(replace(SECOND, via=THIRD.name))
    assert (relayed.tunnel, relayed.relay) == ("relayed", "n3")
    silent = host(replace(SECOND, tunnel="silent"))
    assert (silent.tunnel, silent.rtt_ms) == ("silent", None)
    assert host(replace(SECOND, tunnel="connecting", via=None)).tunnel == "connecting"
    assert host(replace(SECOND, tunnel="none", via=None, reachable=False)).tunnel == "silent"


def test_hosts_with_the_same_nickname_are_told_apart():
    names = [one.name for one in shown(OURS, SECOND, replace(THIRD, nickname="n2")).hosts]
    assert names == ["n1", f"n2 ({SECOND.name})", f"n2 ({THIRD.name})"]


def test_containers_are_on_their_hosts():
    pod = NameStatus(
        name="web",
        kind="pod",
        namespace="shop",
        labels={},
        ports=(),
        addresses=("10.40.0.2", "fd00::2"),
        peer=SECOND.name,
        nickname="n2",
    )
    names = (pod, replace(pod, kind="host"), replace(pod, peer="removed meanwhile"))
    first, second, _ = view(sample.sound_report(), names, Flows(flows=())).hosts
    assert (first.containers, second.containers) == ((), (Container("shop/web", "10.40.0.2"),))


def test_two_hosts_that_report_the_same_path_are_one_entry():
    def path(origin, peer, relay):
        return PathStatus(origin=origin.name, peer=peer.name, relay=relay.name, reason="")

    to, back, own = path(SECOND, THIRD, OURS), path(THIRD, SECOND, OURS), path(SECOND, OURS, THIRD)
    assert shown(OURS, SECOND, THIRD, paths=(to, back, own)).indirect == (Indirect(1, 2, "n1"),)
    lost = replace(back, relay=None)
    for paths in ((to, lost), (lost, to)):
        assert shown(OURS, SECOND, THIRD, paths=paths).indirect == (Indirect(1, 2, None),)
    assert shown(OURS, SECOND, paths=(to,)).indirect == (), "a host that is removed"


def test_denied_flows_come_first_and_the_smallest_are_left_out():
    small = tuple(replace(FLOW, port=port, bytes_=port) for port in range(1, FLOWS_MAX + 2))
    denied = replace(FLOW, verdict="denied", bytes_=None)
    page = view(sample.sound_report(), (), Flows(flows=(*small, denied), missed=3, notes=("bytes are not counted",)))
    assert page.flows == (denied, *small[2:])
    assert (page.more_flows, page.notes) == (5, ("bytes are not counted",))


def test_problems_come_with_their_remedies():
    assert "the route to 10.40.0.0/14 was refused" in view(sample.ailing_report(), (), Flows(flows=())).problems
    assert any("; " in problem for problem in view(sample.ailing_report(), (), Flows(flows=())).problems)
