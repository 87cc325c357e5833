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


def crowd(*places, **fields):
    second = replace(peers()[1], **fields)
    return [
        replace(second, name=f"{place}-{number}", nickname=f"h{number}{place}", place=place)
        for number, place in enumerate(places)
    ]


def lines(*others, own_place="home", problems=()):
    report = replace(sound_report(), peers=(replace(peers()[0], place=own_place), *others), problems=problems)
    return peer_view(report).split("\n\n")[1].splitlines()[1:]


def test_hosts_are_grouped_by_place_beginning_with_that_of_this_host():
    shown = lines(*crowd("west", "home", "east"), *crowd("east", tunnel="silent"))
    assert [line if line.endswith(":") else line.split()[0] for line in shown] == [
        *("home (2 hosts):", "n1", "h1home"),
        *("east (2 hosts, 1 without a tunnel):", "h0east", "h2east"),
        *("west (1 host):", "h0west"),
    ]


def test_one_place_has_no_heading_even_beside_a_host_whose_place_is_unknown():
    others = crowd(*["home"] * 20, None)
    assert lines(*others) == lines(*(replace(peer, place=None) for peer in others), own_place=None)


def test_a_cloud_that_is_cut_off_hides_no_other_place():
    lost = crowd(*["east"] * 50, tunnel="silent")
    problem = Problem(code="unknown", sentence="down", remedy="look", peers=tuple(peer.name for peer in lost))
    shown = lines(*lost, *crowd(*["west"] * 49), problems=(problem,))
    headings = [line for line in shown if line.endswith(":")]
    assert headings == ["home (1 host):", "east (50 hosts, 50 without a tunnel):", "west (49 hosts):"]
    assert shown[ROWS_MAX:] == ["and 88 more; `status peers` lists all"]


def test_among_many_places_those_with_problems_are_shown_and_those_of_unproven_hosts_are_not():
    others = crowd(*(f"site{number:02}" for number in range(99)))
    problem = Problem(code="unknown", sentence="down", remedy="look", peers=(others[-1].name,))
    shown = lines(*crowd("a", proven=False), *others, problems=(problem,))
    assert "site98 (1 host):" in shown and "a (1 host):" not in shown and len(shown) <= ROWS_MAX + 1
    assert shown[-1].startswith("and 94 more, also in 94 other places;")


def test_all_hosts_together_point_out_whose_policies_differ():
    def shown(*fingerprints):
        policies = (PolicyStatus(policies=1, pods=0, enforced=True, fingerprint=text) for text in fingerprints)
        answers = [HostRow.of(replace(sound_report(), policy=policy)) for policy in policies]
        return mesh_status(list(zip(("n1", "n2", "n3"), answers, strict=True)), program="weavemesh")

    assert "policies of n3 differ" in shown("a", "a", "b")
    assert "differ" not in shown("a", "a", None), "a missing fingerprint is no difference"
