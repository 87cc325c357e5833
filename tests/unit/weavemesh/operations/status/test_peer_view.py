"""Tests that `weavemesh status` fits the verdict, one row per host, and the problems on one screen."""

from msgspec.structs import replace

from tests.unit.weavemesh.sample import ailing_report, lost_peer, peers, sound_report
from weavemesh.base.problem import Problem
from weavemesh.operations.status.mesh_text import HostRow, mesh_status
from weavemesh.operations.status.peer_view import ROWS_MAX, peer_view
from weavemesh.policy.requests import PolicyStatus


def rows(report):
    return [line.split() for line in peer_view(report).split("\n\n")[1].splitlines()[1:]]


def test_each_host_has_a_row():
    ours, second, third = peers()
    report = replace(sound_report(), peers=(replace(third, via=second.name), replace(second, containers=7), ours))
    assert rows(report) == [
        ["n1", "10.32.0.1", "this", "host", "-", "-", "0.1.0"],
        ["n2", "10.40.0.1", "direct", "0.42", "ms", "7", "0.1.0"],
        ["n3", "10.44.0.1", "relayed", "by", "n2", "12.3", "ms", "-", "0.1.0"],
    ]


def test_the_first_lines_name_the_implementation_of_wireguard():
    report = sound_report()
    for datapath in ("kernel", "userspace (wireguard-go)"):
        shown = peer_view(replace(report, encryption=replace(report.encryption, datapath=datapath)))
        assert shown.splitlines()[2] == f"  Datapath: WireGuard, {datapath}"


def test_problems_follow_the_hosts():
    shown = peer_view(ailing_report())
    assert shown.index("Verdict") < shown.index("unreachable  ") < shown.index("weavemesh help peer-unreachable")


def test_a_large_mesh_shows_the_hosts_with_problems_first():
    ours, second, _ = peers()
    many = [replace(second, name=f"{number:016}", nickname=f"host{number}") for number in range(100)]
    lost = replace(lost_peer(), nickname="zulu")
    problem = Problem(code="unknown", sentence="zulu is down", remedy="start it", peers=(lost.name,))
    shown = rows(replace(sound_report(), peers=(ours, *many, lost), problems=(problem,)))
    assert [row[0] for row in shown[:2]] == ["zulu", "n1"]
    assert shown[ROWS_MAX][:3] == ["and", str(102 - ROWS_MAX), "more;"]


def test_all_hosts_together_point_out_whose_policies_differ():
    def shown(*fingerprints):
        policies = (PolicyStatus(policies=1, pods=0, enforced=True, fingerprint=text) for text in fingerprints)
        answers = [HostRow.of(replace(sound_report(), policy=policy)) for policy in policies]
        return mesh_status(list(zip(("n1", "n2", "n3"), answers, strict=True)), program="weavemesh")

    assert "policies of n3 differ" in shown("a", "a", "b")
    assert "differ" not in shown("a", "a", None), "a missing fingerprint is no difference"
