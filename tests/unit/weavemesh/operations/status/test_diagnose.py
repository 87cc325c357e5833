"""Tests which problems are diagnosed in a status report. `test_wording.py` tests their text."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.parts import as_text
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.access.routes.codes import GATEWAY_WITHDRAWN, NO_GATEWAY
from weavemesh.base.codes import NEXT_START_FAILS
from weavemesh.base.problem import Problem
from weavemesh.base.types import HOST_IDENT
from weavemesh.config.codes import OPTIONS_CHANGED
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.credentials.codes import SECRET_UNUSABLE
from weavemesh.linux import codes as linux
from weavemesh.mesh.control.codes import LEFT, NO_RING, OTHER_MESH
from weavemesh.mesh.limits.codes import SENDS_TOO_MUCH
from weavemesh.mesh.peers.codes import COPIED_HOST, DUPLICATE_IDENTITY, WRONG_CLOCK
from weavemesh.operations.status import codes, explain, text
from weavemesh.operations.status.diagnose import PROBLEMS_MAX
from weavemesh.operations.status.report import IpamGone, IpamPending, StreamStatus
from weavemesh.policy.codes import POLICIES_OUTDATED

OURS, SECOND, THIRD = sample.peers()
STARTING = replace(sample.agent_status(ready=False), problem=codes.NOT_READY("it is starting", remedy="wait"))


def codes_of(**parts):
    return [problem.code for problem in report_of(**parts).problems]


def test_healthy_mesh_and_single_host_have_no_problems():
    assert report_of().ok and report_of(peers=[OURS]).ok


@pytest.mark.parametrize(
    ("count", "limit", "expected"), [(950, 1000, ["conntrack-full"]), (900, 1000, []), (None, None, []), (950, 0, [])]
)
def test_connection_tracking_near_its_limit_is_a_problem(count, limit, expected):
    assert codes_of(agent=replace(sample.agent_status(), conntrack_count=count, conntrack_max=limit)) == expected


@pytest.mark.parametrize(
    ("peer", "code"),
    [
        (sample.silent_peer(), "no-tunnel"),
        (sample.lost_peer(), "peer-unreachable"),
        (replace(THIRD, loss=0.6, is_lossy=True), "packet-loss"),
        (replace(THIRD, agent_is_stopped=True), "agent-slow"),
        (replace(THIRD, agent_is_stopped=True, reachable=False), "peer-unreachable"),
        (replace(THIRD, secrets=()), "wrong-secret"),
        (replace(THIRD, ring_id="another", tunnel="none"), "other-mesh"),
        (replace(sample.lost_peer(), problem=DUPLICATE_IDENTITY("it exists twice", remedy="")), "duplicate-identity"),
    ],
)
def test_peer_has_one_problem_that_names_it(peer, code):
    report = report_of(peers=(OURS, SECOND, peer))
    assert not report.ok
    assert [(problem.code, problem.peers) for problem in report.problems] == [(code, (peer.name,))]
    assert report.problems[0].sentence in as_text(text.peers(report))


def test_peers_with_the_same_cause_are_one_problem():
    for fields in ({"reachable": False}, {"tunnel": "connecting"}):
        (problem,) = report_of(peers=(OURS, replace(SECOND, **fields), replace(THIRD, **fields))).problems
        assert problem.peers == (SECOND.name, THIRD.name)


def test_cause_on_this_host_hides_what_follows_from_it():
    peers = (OURS, SECOND, sample.silent_peer())
    without_device = replace(sample.agent_status(), device_is_up=False)
    assert codes_of(peers=peers, agent=without_device) == ["tunnel-device-down"]
    failed = linux.TUNNEL_DEVICE_FAILED("it cannot be created", remedy="")
    assert codes_of(peers=peers, agent=without_device, findings=[failed]) == ["tunnel-device-failed"]
    assert codes_of(peers=peers, findings=[codes.ROUTE_OVERRIDDEN("by tun0", remedy="")]) == ["route-overridden"]


@pytest.mark.parametrize("cause", [codes.NOT_READY, NO_RING])
def test_agent_that_is_not_ready_needs_no_tunnel_device(cause):
    report = report_of(agent=replace(STARTING, device_is_up=False, problem=cause("it waits", remedy="")))
    assert [problem.code for problem in (*report.problems, *report.own_problems)] == [cause.name, cause.name]


@pytest.mark.parametrize(
    ("cause", "consequence"),
    [
        (POLICIES_OUTDATED, codes.EXPORTS_OUTDATED),
        (SECRET_UNUSABLE, OPTIONS_CHANGED),
        (GATEWAY_WITHDRAWN, NO_GATEWAY),
    ],
)
def test_declared_cause_hides_its_consequence(cause, consequence):
    assert codes_of(findings=[consequence("it fails", remedy=""), cause("it fails", remedy="")]) == [cause.name]


def test_hidden_problems_are_not_counted_as_more_problems():
    silent = [replace(sample.silent_peer(), name=f"peer{port}", port=port) for port in range(1, 2 * PROBLEMS_MAX)]
    assert "more-problems" in codes_of(peers=[OURS, *silent])
    waiting = replace(STARTING, problem=NO_RING("it waits", remedy="wait"))
    assert codes_of(peers=[OURS, *silent], agent=waiting) == ["no-ring"]


def test_severity_orders_the_problems_and_a_fatal_one_leaves_only_local_faults():
    findings = [code("it fails", remedy="") for code in (codes.UDP_BLOCKED, linux.NO_IPV6, SENDS_TOO_MUCH)]
    peers = [OURS, SECOND, sample.silent_peer()]
    assert codes_of(peers=peers, findings=findings) == ["sends-too-much", "no-ipv6", "no-tunnel", "udp-blocked"]
    findings.append(COPIED_HOST("it is a copy", remedy=""))
    assert codes_of(peers=peers, findings=findings) == ["copied-host", "no-ipv6"]


def test_open_access_comes_before_a_fatal_problem():
    fault, exposed = linux.NO_IPV6("it is off", remedy=""), linux.LEFTOVERS_STAY("a table stays", remedy="")
    report = report_of(findings=[fault, exposed], ipam=replace(sample.ipam(), has_left=True))
    assert report.problems == (exposed, LEFT, fault)
    assert report.own_problems == (exposed, fault)
    shown = as_text(text.ipam(report))
    assert LEFT.sentence in shown and exposed.sentence not in shown


def test_overload_comes_after_the_faults_of_a_starting_agent():
    findings = [code("it fails", remedy="") for code in (SENDS_TOO_MUCH, linux.LEFTOVERS_STAY)]
    assert codes_of(findings=findings, agent=STARTING) == ["leftovers-stay", "not-ready", "sends-too-much"]


@pytest.mark.parametrize("code", [codes.VERSIONS_APART, NEXT_START_FAILS])
def test_open_access_on_a_working_host_is_no_fault_of_its_own_and_explains_nothing(code):
    peers = (OURS, replace(SECOND, ring_id="another", tunnel="none"))
    report = report_of(findings=[code("it is open", remedy="")], peers=peers)
    assert [problem.code for problem in report.problems] == [code.name, "other-mesh"]
    assert not report.own_problems


@pytest.mark.parametrize("nickname", ["n3", "n2", "N2", sample.B, "\u043f2"])
def test_id_is_shown_only_if_the_name_is_ambiguous(nickname):
    [problem] = report_of(peers=[OURS, SECOND, replace(sample.silent_peer(), nickname=nickname)]).problems
    assert (sample.C in problem.sentence) == (nickname != "n3")


def test_status_says_pod_only_on_a_node():
    assert "Pods: 2" in text.overview(report_of(peers=[replace(OURS, node="n1"), SECOND]))
    assert "Containers: 2" in text.overview(report_of(peers=[OURS, replace(SECOND, node="n2")]))


def test_failed_setting_hides_only_its_own_consequence():
    failed = linux.SYSCTL_FAILED("it is read-only", remedy="", subject="ipv4")
    ipv4, ipv6 = (codes.FORWARDING_OFF("it is off", remedy="", subject=name) for name in ("ipv4", "ipv6"))
    report = report_of(findings=[failed, ipv4, ipv6])
    assert report.problems == report.own_problems == (failed, ipv6)


def test_finding_of_the_ring_replaces_the_guess_about_another_mesh():
    findings = (OTHER_MESH("there are two rings", remedy=""),)
    peers = (OURS, replace(SECOND, ring_id="another", tunnel="none"))
    assert report_of(peers=peers, ipam=replace(sample.ipam(), findings=findings)).problems == findings


def with_target(**fields):
    return replace(sample.router(), targets=(replace(sample.failing_router().targets[0], **fields),))


def test_target_has_the_code_and_remedy_of_its_failure():
    assert codes_of(router=with_target()) == ["target-unreachable"]
    (problem,) = report_of(router=with_target(problem=WRONG_CLOCK("it has expired", remedy="set it"))).problems
    assert (problem.code, problem.subject, problem.remedy) == ("wrong-clock", "host9:6783", "set it")


def test_remedy_quotes_an_ipv6_target_for_the_shell():
    (problem,) = report_of(router=with_target(address="[2001:db8::1]:6783")).problems
    assert "forget '[2001:db8::1]:6783'" in problem.remedy


def test_target_of_a_known_peer_or_of_this_host_is_no_problem():
    peers = (OURS, SECOND, sample.lost_peer())
    assert codes_of(router=with_target(peer=sample.C), peers=peers) == ["peer-unreachable"]
    assert codes_of(router=with_target(state="ourselves")) == []


def test_connecting_target_is_a_problem_only_after_some_time():
    router = with_target(state="connecting", problem=None)
    assert codes_of(router=router, agent=replace(sample.agent_status(), uptime_s=1.0)) == []
    assert codes_of(router=router) == ["target-unreachable"]
    assert codes_of(router=with_target(), agent=replace(sample.agent_status(), uptime_s=1.0)) == ["target-unreachable"]


def test_a_target_that_has_failed_stays_a_problem_during_the_next_attempt():
    just_started = replace(sample.agent_status(), uptime_s=1.0)
    assert codes_of(router=with_target(state="connecting"), agent=just_started) == ["target-unreachable"]


def test_host_that_waits_for_a_ring_has_only_that_problem():
    host = IpamPending(ident=HOST_IDENT, reason="", waiting_s=1.0, problem=NO_RING("nobody has one", remedy=""))
    ring = replace(sample.ipam(), ready=False, status="waiting", pending=(host,), entries=())
    report = report_of(agent=STARTING, ipam=ring, router=with_target(), peers=(OURS, sample.silent_peer()))
    assert report.problems == (STARTING.problem,)


def test_problems_with_addresses():
    assert codes_of(ipam=replace(sample.ipam(), ready=False)) == ["no-ring"]
    assert codes_of(ipam=sample.starved_ipam())[-1] == "no-free-address"
    lost = tuple(replace(entry, reachable=False) for entry in sample.ipam().entries)
    assert codes_of(ipam=replace(sample.ipam(), entries=lost)) == ["owner-unreachable"]


def test_removed_peer_may_be_unreachable():
    ours, second, lost = *sample.peers()[:2], sample.lost_peer()
    gone = IpamGone(peer=lost.name, nickname=lost.nickname, free_in_s=60.0)
    entries = (
        *sample.ipam().entries,
        replace(sample.ipam().entries[0], peer=lost.name, reachable=False),
    )
    report = report_of(peers=(ours, second, lost), ipam=replace(sample.ipam(), entries=entries, gone=(gone,)))
    assert report.ok and report.encryption.peers == report.encryption.live_tunnels == 1
    assert any("of 1 hosts" in sentence for sentence in explain.netcheck(report))
    for shown in (text.overview(report), as_text(text.peers(report)), as_text(text.ipam(report))):
        assert "removed" in shown and "dropped" not in shown and "unreachable" not in shown


def test_unreachable_owner_is_a_problem_even_if_it_is_not_among_the_peers():
    stranger = replace(sample.ipam().entries[0], peer="stranger", nickname="", reachable=False)
    ipam = replace(sample.ipam(), entries=(*sample.ipam().entries, stranger))
    assert [(problem.code, problem.peers) for problem in report_of(ipam=ipam).problems] == [
        ("owner-unreachable", ("stranger",))
    ]
    assert codes_of(ipam=ipam, agent=replace(sample.agent_status(), uptime_s=9.0)) == []


def test_host_that_has_left_reports_only_that_and_findings():
    left = replace(sample.starved_ipam(), has_left=True)
    finding = Problem(code="unknown", sentence="the disk is full", remedy="make room")
    report = report_of(
        ipam=left, router=sample.failing_router(), peers=(sample.peers()[0], sample.lost_peer()), findings=(finding,)
    )
    assert not report.ok
    assert report.problems == (LEFT, finding)
    assert "weavemesh reset" in LEFT.remedy


def test_findings_come_first_and_only_once():
    finding = Problem(code="unknown", sentence="the ring has a conflict", remedy="")
    report = report_of(findings=(finding, finding), agent=STARTING)
    assert report.problems[0] == finding
    assert len(report.problems) == 2
    assert report.verdict == "2 problems"


def test_this_host_comes_first_and_then_peers_by_nickname():
    ours, second, third = sample.peers()
    assert [peer.nickname for peer in report_of(peers=(third, second, ours)).peers] == ["n1", "n2", "n3"]


def crowd(**fields):
    """Return 1,000 unproven peers with long nicknames that sort before all others."""
    like = replace(sample.silent_peer(), proven=False, **fields)
    return [replace(like, name=f"{number:016}", nickname=f"{number:0255}", rank=10 + number) for number in range(1000)]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"problem": Problem(code="unknown", sentence="two machines use this host's identity", remedy="")},
        {"secrets": ()},
        {"secrets": ("another",)},
        {"reachable": False},
        {"reachable": False, "found_instead": sample.B},
    ],
)
def test_invented_hosts_neither_fill_the_status_nor_hide_an_honest_host(fields):
    excess = SENDS_TOO_MUCH("mallory sends too much", remedy="")
    report = report_of(peers=[*crowd(**fields), *sample.peers()[:2], sample.silent_peer()], findings=[excess])
    assert report.problems[0] == excess and excess not in report.own_problems
    assert (report.problems[1].code, report.problems[1].peers) == ("no-tunnel", (sample.C,))
    assert len(report.problems) <= 2 + PROBLEMS_MAX
    assert len(text.overview(report)) < 8000


def test_many_problems_of_the_ring_do_not_hide_that_of_an_honest_host():
    findings = [
        Problem(code="unknown", sentence=f"it disputes block {number}", remedy="", peers=("z" * 16,))
        for number in range(63)
    ]
    findings.append(Problem(code="unknown", sentence="its clock is wrong", remedy="", peers=(sample.B,)))
    report = report_of(ipam=replace(sample.ipam(), findings=tuple(findings)))
    assert report.problems[0] == findings[-1] and len(report.problems) == PROBLEMS_MAX + 1
    assert all(finding.sentence in as_text(text.ipam(report)) for finding in findings)


def test_only_some_shared_names_are_shown():
    shared = {f"name{number}": ("x" * 16, "y" * 16) for number in range(500)} | {"n2": (sample.B, "x" * 16)}
    dns = DnsStatus(domain="weave.local", upstream=(), entries=0, answered=0, dropped=0, shared_names=shared)
    shown = text.overview(replace(report_of(), dns=dns))
    assert "Note: n2 is the name of" in shown and "and 493 more" in shown
    crowd = replace(dns, shared_names={"ci": tuple(letter * 16 for letter in "uvwxyz")})
    assert "ci is the name of 6 hosts" in text.overview(replace(report_of(), dns=crowd))


def test_the_remedy_for_a_stream_to_a_relay_covers_its_ports_and_its_forwarding():
    stream = StreamStatus(
        peer=SECOND.name, address="192.0.2.2:6783", outbound=True, since_s=60, is_needed=True, is_expected=False, port=1
    )
    (problem,) = report_of(router=replace(sample.router(), streams=(stream,))).problems
    assert problem.remedy.startswith("open UDP ports 26783 to 26910 of the relay and let its firewall forward")
