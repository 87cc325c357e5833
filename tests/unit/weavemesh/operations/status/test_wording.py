"""Tests the text of the problems in the status. Other tests compare only problem codes."""

from ipaddress import IPv4Network

import pytest
from msgspec.structs import replace

from ipam_crdt import findings
from ipam_crdt.block import Block
from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.mesh.control.address_pool import problem_of
from weavemesh.mesh.peers.codes import DUPLICATE_IDENTITY, WRONG_CLOCK
from weavemesh.operations.status.codes import TARGET_UNREACHABLE

OURS, SECOND, THIRD = sample.peers()
SILENT, LOST = sample.silent_peer(), sample.lost_peer()
LOST_SINCE = "n3 is unreachable, last seen 2 min 12 s ago"
FORMER_SINCE = f"n3 ({sample.C}) is unreachable, last seen 2 min 12 s ago"
REMOVE_FORMER = (
    f"if you have rebuilt or replaced it, run `weavemesh rmpeer {sample.C}`, which leaves the name to the new host; "
    "otherwise start it, and rename one of the two"
)
OPEN_TCP = "check that weavemesh runs there and that TCP port 6783 is open between the hosts"
OPEN_UDP = "check that UDP port 6783 is open between the hosts"
NO_ANSWER = TARGET_UNREACHABLE("no answer", remedy="")


@pytest.mark.parametrize(
    ("peers", "sentence", "remedy"),
    [
        ([SILENT], "no live tunnel to n3: no answer from 192.0.2.3:6783, last handshake 6 min 40 s ago", OPEN_UDP),
        ([replace(SECOND, tunnel="connecting"), SILENT], "no live tunnel to n2 and n3", OPEN_UDP),
        (
            [replace(SILENT, addresses=())],
            "no live tunnel to n3: it has no address in the mesh yet",
            "run `weavemesh status` on that host",
        ),
        (
            [replace(SILENT, endpoint=None, port=443)],
            "no live tunnel to n3: its stream over TCP has ended",
            "check that UDP port 443 is open between the hosts",
        ),
        (
            [replace(SILENT, endpoint=None, last_handshake_s=None)],
            "no live tunnel to n3: its address is not known",
            (
                "there, run `weavemesh set --advertise ADDRESS` with a reachable address, then `weavemesh stop` and "
                "`weavemesh up`"
            ),
        ),
        (
            [replace(SILENT, endpoint=None, tunnel="none")],
            "no live tunnel to n3: this host has not set it up yet",
            "wait a few seconds, then see the agent's log",
        ),
        ([LOST], LOST_SINCE, OPEN_TCP),
        (
            [SECOND, replace(LOST, tunnel="silent", dial_problem=NO_ANSWER)],
            "n3 is down or cut off, last seen 2 min 12 s ago",
            OPEN_TCP,
        ),
        ([SECOND, replace(LOST, node="c/n3", dial_problem=NO_ANSWER)], f"{LOST_SINCE}: no answer", OPEN_TCP),
        (
            [replace(peer, reachable=False, dial_problem=NO_ANSWER) for peer in (SECOND, THIRD)],
            "n2 and n3 are unreachable: no answer",
            OPEN_TCP,
        ),
        ([replace(LOST, dial_problem=WRONG_CLOCK("a; b", remedy="set it"))], f"{LOST_SINCE}: a; b", "set it"),
        (
            [replace(SECOND, nickname="n3"), replace(LOST, found_instead=sample.B)],
            f"{FORMER_SINCE}, and n3 ({sample.B}) now has its address and its name",
            REMOVE_FORMER,
        ),
        (
            [replace(SECOND, nickname="n3"), LOST],
            f"{FORMER_SINCE}, and n3 ({sample.B}) runs under the same name at 192.0.2.2:6783",
            REMOVE_FORMER,
        ),
        (
            [replace(LOST, nickname="n1")],
            f"n1 ({sample.C}) is unreachable, last seen 2 min 12 s ago, and this host has the same name",
            REMOVE_FORMER,
        ),
        (
            [replace(LOST, has_vanished=True)],
            LOST_SINCE,
            f"if it is gone for good, run `weavemesh rmpeer {sample.C}`; otherwise {OPEN_TCP}",
        ),
        (
            [replace(peer, reachable=False, has_vanished=True, last_seen_s=7200.0) for peer in (SECOND, THIRD)],
            "n2 and n3 are unreachable, last seen 2 h ago or earlier",
            f"run `weavemesh rmpeer NAME` for each that is gone for good; for the others, {OPEN_TCP}",
        ),
        (
            [replace(THIRD, secrets=())],
            "n3 has a different cluster secret from this host, so it is not connected",
            (
                "this host may have been excluded, so do not pass its secret on; on the host with the outdated secret, "
                "stop the agent, remove the secret file, and join with a new invitation; if that host is gone, run "
                f"`weavemesh rmpeer {sample.C}`"
            ),
        ),
        ([replace(LOST, problem=DUPLICATE_IDENTITY("it is a copy", remedy="ask"))], "n3: it is a copy", "ask"),
    ],
)
def test_problem_of_peers(peers, sentence, remedy):
    (problem,) = report_of(peers=[OURS, *peers]).problems
    assert (problem.sentence, problem.remedy) == (sentence, remedy)


def test_problems_of_this_host():
    agent = replace(sample.agent_status(), device_is_up=False, conntrack_count=950, conntrack_max=1000)
    report = report_of(agent=agent, router=sample.failing_router(), ipam=sample.starved_ipam())
    assert [problem.sentence for problem in report.problems] == [
        "the tunnel device wm0 is missing or down, so packets to other hosts are dropped",
        "the kernel tracks 950 connections and drops new ones above 1000",
        "no connection to host9:6783: connection refused",
        "k8s/4567/eth0 has waited 8 s for an address: no host with free addresses answered",
    ]
    assert "nf_conntrack_max=2000" in report.problems[1].remedy


def test_findings_of_the_ring():
    block = Block.of(IPv4Network("10.0.0.0/24"))
    dispute = problem_of(findings.dispute("b", block, "a", str.upper))
    assert dispute.sentence == "B states that it owns 10.0.0.0/24, which belongs to A"
    assert "`weavemesh ipam yield 10.0.0.0/24` on B" in dispute.remedy and "secret" not in dispute.remedy
    loss = problem_of(findings.loss("b", [block.start, block.start + 1], str.upper))
    assert loss.sentence.startswith("10.0.0.0 and 1 more in use here belong to B now")
    assert loss.remedy == "restart the containers with these addresses"


@pytest.mark.parametrize(
    ("peers", "verdict", "coverage"),
    [
        ([], "all is well", "no other host is connected"),
        ([SECOND], "all is well", "1 of 1 other host has a live tunnel"),
        ([SECOND, SILENT], "1 problem", "1 of 2 other hosts have a live tunnel"),
    ],
)
def test_verdict_and_coverage(peers, verdict, coverage):
    report = report_of(peers=[OURS, *peers])
    assert (report.verdict, report.encryption.coverage) == (verdict, coverage)
