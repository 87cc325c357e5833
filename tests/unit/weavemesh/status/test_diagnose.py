"""The problems that a status report has."""

from collections.abc import Sequence

import msgspec
import pytest

from tests.unit.weavemesh import sample
from weavemesh.base.formatting import title
from weavemesh.base.problem import Problem
from weavemesh.base.types import HOST_IDENT
from weavemesh.control.codes import LEFT
from weavemesh.dns.requests import DnsStatus
from weavemesh.status import explain, text
from weavemesh.status.diagnose import PROBLEMS_MAX, diagnose
from weavemesh.status.report import (
    AgentStatus,
    IpamGone,
    IpamPending,
    IpamStatus,
    PeerStatus,
    RouterStatus,
    StatusReport,
)


def report_of(
    *,
    agent: AgentStatus | None = None,
    router: RouterStatus | None = None,
    peers: Sequence[PeerStatus] | None = None,
    ipam: IpamStatus | None = None,
    findings: Sequence[Problem] = (),
    excess: Sequence[Problem] = (),
) -> StatusReport:
    return diagnose(
        generated_at=0.0,
        agent=agent or sample.agent_status(),
        datapath="kernel",
        secret_fingerprint="k3jd9sl2",
        router=router or sample.router(),
        peers=sample.peers() if peers is None else peers,
        ipam=ipam or sample.ipam(),
        pods=sample.pods(),
        findings=findings,
        excess=excess,
    )


def sentences(report: StatusReport) -> list[str]:
    return [problem.sentence for problem in report.problems]


def test_healthy_mesh_has_no_problems() -> None:
    report = report_of()
    assert report.ok
    assert report.verdict == "all is well"
    assert report.problems == ()


def test_single_host_has_no_problems() -> None:
    report = report_of(peers=sample.peers()[:1])
    assert report.ok
    assert report.encryption.coverage == "no other peers yet"


def test_connection_tracking_near_its_limit_is_a_problem() -> None:
    def problems_at(count: int | None, limit: int | None) -> list[str]:
        agent = msgspec.structs.replace(sample.agent_status(), conntrack_count=count, conntrack_max=limit)
        return [f"{problem.sentence}; {problem.remedy}" for problem in report_of(agent=agent).problems]

    [problem] = problems_at(950, 1000)
    assert "tracks 950 connections and drops new ones above 1000" in problem and "nf_conntrack_max=2000" in problem
    assert problems_at(900, 1000) == problems_at(None, None) == problems_at(950, 0) == [], "0 means no limit"


def test_coverage_counts_only_other_peers() -> None:
    ours, second, _ = sample.peers()
    assert report_of(peers=(ours, second)).encryption.coverage == "1 of 1 peer has a live tunnel"
    assert (
        report_of(peers=(ours, second, sample.silent_peer())).encryption.coverage == "1 of 2 peers have a live tunnel"
    )


def test_silent_tunnel_is_reported_with_its_endpoint() -> None:
    ours, second, _ = sample.peers()
    report = report_of(peers=(ours, second, sample.silent_peer()))
    assert not report.ok
    assert sentences(report) == [
        "no live tunnel to cccccccccccccccc(n3): no answer from 192.0.2.3:6783, last handshake 6 min 40 s ago"
    ]
    assert "UDP port 6783" in report.problems[0].remedy


def test_missing_tunnel_device_is_the_only_problem() -> None:
    peers = (*sample.peers()[:2], sample.silent_peer())
    without_device = msgspec.structs.replace(sample.agent_status(), device_is_up=False)
    (problem,) = report_of(peers=peers, agent=without_device).problems
    assert "the tunnel device wm0 is missing or down" in problem.sentence
    why = Problem(sentence="creating the tunnel device wm0 failed: wireguard-go is not installed any more", remedy="")
    assert report_of(peers=peers, agent=without_device, findings=[why]).problems == (why,)


def test_overriding_route_is_the_only_problem() -> None:
    peers = (*sample.peers()[:2], sample.silent_peer())
    why = Problem(sentence="another route on this host sends packets for 10.40.0.0/16 to tun0", remedy="remove it")
    assert report_of(peers=peers, findings=[why]).problems == (why,)


def test_unreachable_peer_is_one_problem() -> None:
    ours, second, _ = sample.peers()
    report = report_of(peers=(ours, second, sample.lost_peer()))
    assert sentences(report) == ["cccccccccccccccc(n3) is unreachable, last seen 2 min 12 s ago"]


def test_remedy_fits_the_cause() -> None:
    ours, second, _ = sample.peers()

    def remedy(**fields: object) -> str:
        lost = msgspec.structs.replace(sample.lost_peer(), **fields)
        (problem,) = report_of(peers=(ours, second, lost)).problems
        return problem.remedy

    assert "TCP port 6783" in remedy(dial_failure="connection refused")
    assert remedy(dial_failure="its certificate is not valid; set both clocks right") == "set both clocks right"
    assert "`weavemesh rmpeer cccccccccccccccc`" in remedy(found_instead="dddddddddddddddd", dial_failure="no answer")
    assert "weavemesh status" in remedy(reachable=True, tunnel="none", addresses=())
    assert "--advertise" in remedy(reachable=True, tunnel="connecting", endpoint=None)


def test_peers_with_the_same_cause_are_one_problem() -> None:
    ours, *others = sample.peers()
    lost = [msgspec.structs.replace(peer, reachable=False, dial_failure="no answer") for peer in others]
    assert sentences(report_of(peers=(ours, *lost))) == [
        "bbbbbbbbbbbbbbbb(n2) and cccccccccccccccc(n3) are unreachable: no answer"
    ]
    silent = [msgspec.structs.replace(peer, tunnel="connecting") for peer in others]
    assert sentences(report_of(peers=(ours, *silent))) == [
        "no live tunnel to bbbbbbbbbbbbbbbb(n2) and cccccccccccccccc(n3)"
    ]


def test_target_of_a_known_peer_is_no_second_problem() -> None:
    ours, second, _ = sample.peers()
    target = msgspec.structs.replace(sample.failing_router().targets[-1], state="retrying", peer="c" * 16)
    router = msgspec.structs.replace(sample.router(), targets=(target,))
    report = report_of(router=router, peers=(ours, second, sample.lost_peer()))
    assert sentences(report) == ["cccccccccccccccc(n3) is unreachable, last seen 2 min 12 s ago"]


def test_peer_of_another_ring_is_one_problem_and_not_that_of_its_tunnel() -> None:
    ours, second = sample.peers()[:2]
    peers = (ours, msgspec.structs.replace(second, ring_id="another", tunnel="none"))
    (sentence,) = sentences(report_of(peers=peers))
    assert sentence.endswith("whose address ring is that of another mesh")
    findings = (Problem(sentence="there are two rings", remedy=""),)
    assert report_of(peers=peers, ipam=msgspec.structs.replace(sample.ipam(), findings=findings)).problems == findings


def test_peer_with_another_secret_is_a_problem() -> None:
    ourselves, other, *_ = sample.peers()
    peers = (ourselves, msgspec.structs.replace(other, secrets=()))
    (problem,) = report_of(peers=peers).problems
    assert "does not have this mesh's cluster secret" in problem.sentence
    assert "copy the secret file" in problem.remedy and f"rmpeer {other.name}" in problem.remedy


def test_problem_reported_for_a_peer_replaces_others() -> None:
    ours, second, _ = sample.peers()
    broken = msgspec.structs.replace(sample.lost_peer(), problem=Problem(sentence="its key changed", remedy="ask it"))
    report = report_of(peers=(ours, second, broken))
    assert report.problems == (Problem(sentence="cccccccccccccccc(n3): its key changed", remedy="ask it"),)


def test_connecting_target_is_a_problem_only_after_some_time() -> None:
    router = sample.failing_router()
    dialling = tuple(msgspec.structs.replace(target, state="connecting", reason=None) for target in router.targets[:1])
    router = msgspec.structs.replace(router, targets=dialling)
    young = msgspec.structs.replace(sample.agent_status(), uptime_s=1.0)
    assert report_of(router=router, agent=young).ok
    assert sentences(report_of(router=router)) == ["no connection to host9:6783: no answer yet"]


def test_own_address_among_the_targets_is_no_problem() -> None:
    router = sample.failing_router()
    ourselves = tuple(msgspec.structs.replace(target, state="ourselves") for target in router.targets)
    assert report_of(router=msgspec.structs.replace(router, targets=ourselves)).ok


def test_agent_that_is_not_ready_says_what_it_waits_for() -> None:
    agent = sample.agent_status(ready=False, waiting_for="no peer answers yet")
    assert sentences(report_of(agent=agent)) == ["this host is not ready: no peer answers yet"]


def test_missing_ring_is_one_problem_with_a_remedy() -> None:
    agent = sample.agent_status(ready=False, waiting_for="nobody told us of the ring")
    host = IpamPending(ident=HOST_IDENT, reason="nobody told us of the ring", waiting_s=1.0)
    ring = msgspec.structs.replace(sample.ipam(), ready=False, status="waiting", pending=(host,), entries=())
    report = report_of(agent=agent, ipam=ring, peers=(sample.peers()[0], sample.silent_peer()))
    assert sentences(report) == ["this host is not ready: nobody told us of the ring"]
    assert "--no-resume" in report.problems[0].remedy


def test_failed_connection_gives_the_remedy_while_not_ready() -> None:
    ring = msgspec.structs.replace(sample.ipam(), ready=False, status="waiting", entries=())
    target = msgspec.structs.replace(
        sample.failing_router().targets[-1], state="retrying", peer=None, reason="its clock is wrong; set it right"
    )
    router = msgspec.structs.replace(sample.router(), targets=(target,))
    agent = sample.agent_status(ready=False, waiting_for="its clock is wrong")
    (problem,) = report_of(agent=agent, ipam=ring, router=router, peers=sample.peers()[:1]).problems
    assert (problem.sentence, problem.remedy) == ("this host is not ready: its clock is wrong", "set it right")


def test_problems_with_addresses() -> None:
    waiting = msgspec.structs.replace(sample.ipam(), ready=False, status="waiting for the ring")
    assert sentences(report_of(ipam=waiting)) == ["there are no addresses for pods yet: waiting for the ring"]
    assert "k8s/4567/eth0 has waited 8 s for an address" in sentences(report_of(ipam=sample.starved_ipam()))[-1]
    lost = tuple(msgspec.structs.replace(entry, reachable=False) for entry in sample.ipam().entries)
    stranded = report_of(ipam=msgspec.structs.replace(sample.ipam(), entries=lost))
    assert sentences(stranded) == ["all peers that own addresses are unreachable"]


def test_removed_peer_may_be_unreachable() -> None:
    ours, second, lost = *sample.peers()[:2], sample.lost_peer()
    gone = IpamGone(peer=lost.name, nickname=lost.nickname, free_in_s=60.0)
    entries = (
        *sample.ipam().entries,
        msgspec.structs.replace(sample.ipam().entries[0], peer=lost.name, reachable=False),
    )
    report = report_of(
        peers=(ours, second, lost), ipam=msgspec.structs.replace(sample.ipam(), entries=entries, gone=(gone,))
    )
    assert report.ok and report.encryption.peers == report.encryption.live_tunnels == 1
    assert any("of 1 peers" in sentence for sentence in explain.netcheck(report))
    for shown in (text.overview(report), text.peers(report), text.ipam(report)):
        assert "removed" in shown and "dropped" not in shown and "unreachable" not in shown


def test_unreachable_owner_is_a_problem_even_if_it_is_not_among_the_peers() -> None:
    stranger = msgspec.structs.replace(sample.ipam().entries[0], peer="stranger", nickname="", reachable=False)
    ipam = msgspec.structs.replace(sample.ipam(), entries=(*sample.ipam().entries, stranger))
    assert sentences(report_of(ipam=ipam)) == ["stranger owns addresses, but is unreachable"]


def test_host_that_has_left_reports_only_that_and_findings() -> None:
    left = msgspec.structs.replace(sample.starved_ipam(), has_left=True)
    finding = Problem(sentence="the disk is full", remedy="make room")
    report = report_of(
        ipam=left, router=sample.failing_router(), peers=(sample.peers()[0], sample.lost_peer()), findings=(finding,)
    )
    assert not report.ok
    assert report.problems == (LEFT, finding)
    assert "weavemesh reset" in LEFT.remedy


def test_findings_come_first_and_only_once() -> None:
    finding = Problem(sentence="the ring has a conflict", remedy="")
    report = report_of(findings=(finding, finding), agent=sample.agent_status(ready=False))
    assert report.problems[0] == finding
    assert len(report.problems) == 2
    assert report.verdict == "2 problems"


def test_this_host_comes_first_and_then_peers_by_nickname() -> None:
    ours, second, third = sample.peers()
    assert [peer.nickname for peer in report_of(peers=(third, second, ours)).peers] == ["n1", "n2", "n3"]


def test_peer_without_nickname_has_its_name_as_title() -> None:
    assert title(nickname="", name="abc") == "abc"
    assert title(nickname="n1", name="abc") == "abc(n1)"


def crowd(**fields: object) -> list[PeerStatus]:
    """A thousand hosts that have never answered. Their nicknames are long, and come first in the alphabet."""
    like = msgspec.structs.replace(sample.silent_peer(), proven=False, **fields)
    return [
        msgspec.structs.replace(like, name=f"{number:016}", nickname=f"{number:0255}", rank=10 + number)
        for number in range(1000)
    ]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"problem": Problem(sentence="two machines use this peer's identity", remedy="")},
        {"secrets": ()},
        {"secrets": ("another",)},
        {"reachable": False},
        {"reachable": False, "found_instead": sample.B},
    ],
)
def test_invented_hosts_neither_fill_the_status_nor_hide_an_honest_host(fields: dict[str, object]) -> None:
    excess = Problem(sentence="mallory sends too much", remedy="")
    report = report_of(peers=[*crowd(**fields), *sample.peers()[:2], sample.silent_peer()], excess=[excess])
    assert report.problems[0] == excess and excess not in report.own_problems
    assert sentences(report)[1].startswith(f"no live tunnel to {sample.C}(n3): no answer from 192.0.2.3")
    assert len(report.problems) <= 2 + PROBLEMS_MAX
    assert len(text.overview(report)) < 8000


def test_many_problems_of_the_ring_do_not_hide_that_of_an_honest_host() -> None:
    findings = [Problem(sentence=f"{'z' * 16} disputes block {number}", remedy="") for number in range(63)]
    findings.append(Problem(sentence=f"the clock of {sample.B}(n2) is wrong", remedy=""))
    report = report_of(ipam=msgspec.structs.replace(sample.ipam(), findings=tuple(findings)))
    assert report.problems[0] == findings[-1] and len(report.problems) == PROBLEMS_MAX + 1
    assert all(finding.sentence in text.ipam(report) for finding in findings)


def test_only_some_shared_names_are_shown() -> None:
    shared = {f"name{number}": ("x" * 16, "y" * 16) for number in range(500)} | {"n2": (sample.B, "x" * 16)}
    dns = DnsStatus(domain="weave.local", upstream=(), entries=0, answered=0, dropped=0, shared_names=shared)
    shown = text.overview(msgspec.structs.replace(report_of(), dns=dns))
    assert "n2 is the name of" in shown and "and 493 more" in shown
