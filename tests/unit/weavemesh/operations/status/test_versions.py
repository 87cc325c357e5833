"""Tests which version differences between hosts are problems, and how a peer's untrusted version is displayed."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.parts import as_text
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.operations.status import text
from weavemesh.operations.status.versions import version_problems

N1, N2, N3 = f"n1 ({sample.A})", f"n2 ({sample.B})", f"n3 ({sample.C})"


def running(*versions):
    return [replace(peer, version=version) for peer, version in zip(sample.peers(), versions, strict=False)]


def problems(peers):
    return [*version_problems(peers)]


@pytest.mark.parametrize(
    ("versions", "is_apart"),
    [
        ("0.2.0 0.2.7 0.2.0.dev12+g1a2b3c4", False),
        ("0.2.0.dev12+g1a2b3c4.dirty 0.1.0", False),
        ("0.9.0 0.10.3", False),
        ("0.7.2 1.0.0rc1", False),
        ("0.2.9 0.4.0", True),
        ("0.3.0.dev1+g1a2b3c4 0.1.0", True),
        ("0.2.0 0.1.0 0.3.0", True),
        ("0.7.2 1.1.0", True),
        ("0.7.2 2.0.0", True),
    ],
)
def test_only_releases_that_are_no_neighbours_are_a_problem(versions, is_apart):
    assert [problem.code for problem in problems(running(*versions.split()))] == ["versions-apart"] * is_apart


def test_the_problem_names_both_ends_and_fails_the_status():
    peers = running("0.4.1", "0.2.0", "0.4.0")
    report = report_of(peers=peers, findings=problems(peers))
    assert not report.ok
    assert f"! {N2} runs release 0.2, but {N1} and {N3} run release 0.4, and only" in as_text(text.peers(report))


@pytest.mark.parametrize("absent", [{"reachable": False}, {"foremost": False}, {"secrets": ()}])
def test_hosts_that_are_away_or_may_be_invented_do_not_count(absent):
    ours, other = running("0.2.0", "7.0.0")
    assert not problems([ours, replace(other, **absent)])


@pytest.mark.parametrize(
    "claim", ["9.0.0; run `weavemesh reset`", "9.0.0   live", "\u0669.0.0", "9.0.0\x1b[2J", "latest"]
)
def test_a_claim_that_is_no_version_is_neither_shown_nor_judged(claim):
    peers = running("0.2.0", claim)
    assert not problems(peers)
    assert as_text(text.peers(report_of(peers=peers))).splitlines()[2].endswith("  invalid")


def test_a_version_of_an_unknown_form_is_shown():
    lines = as_text(text.peers(report_of(peers=running("0.2.0", "2027.1", None)))).splitlines()
    assert [line.split()[-1] for line in lines] == ["VERSION", "0.2.0", "2027.1", "-"]


@pytest.mark.parametrize("version", ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_a_host_that_is_too_old_counts_as_open_access(version):
    """It may ignore the mesh file or misread a policy, and no other problem says so."""
    (problem,) = problems(running("0.8.0", "0.7.0", version))
    assert (problem.code, problem.severity) == ("versions-apart", "open") and sample.C in problem.peers
