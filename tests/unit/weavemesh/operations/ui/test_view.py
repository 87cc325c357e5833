"""Tests how the live map presents hosts and problems."""

from msgspec.structs import replace

from tests.toolkit.made_up_mesh import MadeUpMesh
from tests.unit.weavemesh import sample
from weavemesh.access.devices.requests import DeviceStatus
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.operations.flows.requests import Flows
from weavemesh.operations.remote.codes import NO_ACCESS
from weavemesh.operations.status.report import PathStatus
from weavemesh.operations.ui.answers import Answers, HostAnswer, MeshAnswer
from weavemesh.operations.ui.view import Indirect, view

OURS, SECOND, THIRD = sample.peers()


def seen_from_ours(*peers, paths=()):
    report = replace(sample.sound_report(), peers=peers, router=replace(sample.router(), indirect=paths))
    return view(Answers(MeshAnswer(report, ()), (HostAnswer.from_report(report, Flows(flows=())),), is_one=True))


def states(page):
    return [host.state for host in sorted(page.hosts, key=lambda host: host.name)]


def test_one_host_shows_its_tunnels():
    def second(**changes):
        host = seen_from_ours(OURS, replace(SECOND, **changes), THIRD).hosts[1]
        return host.state, host.rtt_ms

    assert second() == ("well", SECOND.rtt_ms)
    assert second(tunnel="silent") == ("silent", None)
    assert second(tunnel="connecting", via=None) == ("connecting", None)
    assert second(tunnel="none", via=None, reachable=False) == ("silent", None)
    assert seen_from_ours(OURS).seen_from == OURS.name


def test_paths_over_tcp_are_shown_once_also_between_other_hosts():
    second = replace(SECOND, transport="tcp", tcp_paths=(OURS.name, THIRD.name))
    assert seen_from_ours(OURS, second, THIRD).over_tcp == [(0, 1), (1, 2)]
    assert seen_from_ours(OURS, SECOND, THIRD).over_tcp == []


def test_hosts_with_the_same_nickname_are_told_apart():
    names = [host.name for host in seen_from_ours(OURS, SECOND, replace(THIRD, nickname="n2")).hosts]
    assert names == ["n1", f"n2 ({SECOND.name})", f"n2 ({THIRD.name})"]


def test_a_name_cannot_turn_other_text_around():
    assert seen_from_ours(OURS, replace(SECOND, nickname="n\u202e2")).hosts[1].name == r"n\u202e2"


def test_two_hosts_that_report_the_same_path_are_one_entry():
    def path(origin, peer, relay):
        return PathStatus(origin=origin.name, peer=peer.name, relay=relay.name, reason="")

    to, back = path(SECOND, THIRD, OURS), path(THIRD, SECOND, OURS)
    assert seen_from_ours(OURS, SECOND, THIRD, paths=(to, back)).indirect == [Indirect(1, 2, "n1")]
    lost = replace(back, relay=None)
    for paths in ((to, lost), (lost, to)):
        assert seen_from_ours(OURS, SECOND, THIRD, paths=paths).indirect == [Indirect(1, 2, None)]
    assert seen_from_ours(OURS, SECOND, paths=(to,)).indirect == [], "a host that is removed"
    assert seen_from_ours(OURS, replace(SECOND, via=THIRD.name), THIRD).indirect == [Indirect(0, 1, "n3")]


def test_a_host_that_is_gone_is_one_problem_and_the_others_stay_well():
    mesh = MadeUpMesh(5)
    mesh.silent = {2}
    page = view(mesh.answers())
    assert states(page) == ["well", "well", "silent", "well", "well"]
    assert [(problem.code, problem.about, len(problem.seen_by)) for problem in page.problems] == [
        ("no-tunnel", [mesh.peers[2].name], 4)
    ]


def test_a_host_that_is_cut_off_but_can_be_asked_does_not_blame_the_others():
    mesh = MadeUpMesh(4)
    mesh.silent = {1, 2, 3}
    alone = mesh.answers().hosts[0]
    mesh.silent = {0}
    answers = mesh.answers()
    page = view(replace(answers, hosts=(alone, *answers.hosts[1:])))
    assert states(page) == ["silent", "well", "well", "well"]
    assert {peer for problem in page.problems for peer in problem.about} == {mesh.peers[0].name}


def test_hosts_that_cannot_be_asked_or_have_yet_to_answer_are_named():
    answers = MadeUpMesh(3).answers()
    refusing = HostAnswer(name="node2", error=NO_ACCESS("Permission denied", remedy="add your key"))
    page = view(replace(answers, hosts=(answers.hosts[0], refusing, HostAnswer(name="node3"))))
    assert states(page) == ["well", "no access", "waiting"]
    assert [(problem.seen_by, problem.remedy) for problem in page.problems] == [(["node2"], "add your key")]


def test_the_page_names_the_host_that_an_agent_calls_this_host():
    answers = MadeUpMesh(2).answers()
    problem = replace(sample.STARVED, sentence="this host's disk is full", remedy="free some space on this host")
    ailing = replace(answers.hosts[1], problems=(problem,))
    (shown,) = view(replace(answers, hosts=(answers.hosts[0], ailing))).problems
    assert (shown.sentence, shown.remedy) == ("node2's disk is full", "free some space on node2")


def test_an_expired_device_replaces_the_entry_that_its_stopped_agent_has_left():
    mesh = MadeUpMesh(2)
    entry = mesh.add_pod("shop/bob", 1, {DEVICE_LABEL: "true"})
    unknown = {"public_key": "", "last_seen_s": None, "endpoint": None, "missing_networks": ()}
    bob = DeviceStatus(name="shop/bob", addresses=entry.addresses, labels={}, peer=entry.peer, **unknown)
    answers = mesh.answers()
    page = view(replace(answers, mesh=answers.mesh.with_expired([bob])))
    assert [(end.namespace, end.name) for end in page.ends if end.kind == "device"] == [("shop", "bob")]
    assert page.expired == [entry.addresses[0]]


def test_a_problem_of_a_host_itself_marks_this_host():
    answers = MadeUpMesh(2).answers()
    ailing = replace(answers.hosts[1], problems=(sample.STARVED,))
    assert states(view(replace(answers, hosts=(answers.hosts[0], ailing)))) == ["well", "ailing"]
