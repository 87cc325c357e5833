"""Tests how the status and the commands treat a rebuilt host, which has the name of a silent or removed one."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.base.errors import UserError
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.operations.status import text
from weavemesh.operations.status.explain import distinct_names, find_peer, why
from weavemesh.operations.status.peer_view import peer_view
from weavemesh.operations.status.report import IpamGone
from weavemesh.operations.ui.answers import HostAnswer

OURS, SECOND, _ = sample.peers()
OLD = sample.lost_peer()
NEW = replace(SECOND, nickname=OLD.nickname)


def after_removal(*peers):
    gone = IpamGone(peer=OLD.name, nickname=OLD.nickname, free_in_s=60.0)
    return report_of(peers=[OURS, *peers], ipam=replace(sample.ipam(), gone=(gone,)))


@pytest.mark.parametrize(
    ("old", "new", "is_offered"),
    [
        ({}, {}, True),
        ({}, {"nickname": "N3.example.com"}, True),
        ({"nickname": "n3.example.com"}, {}, True),
        ({"nickname": "n3.example.org"}, {"nickname": "n3.example.com"}, False),
        ({"cluster": "east"}, {"cluster": "west"}, False),
        ({"tunnel": "live"}, {}, False),
        ({}, {"proven": False}, False),
        ({}, {"reachable": False}, False),
        ({"found_instead": NEW.name}, {"nickname": "n2"}, False),
    ],
)
def test_removal_is_offered_only_for_a_silent_host_with_a_proven_namesake(old, new, is_offered):
    report = report_of(peers=[OURS, replace(OLD, **old), replace(NEW, **new)])
    offers = [problem.peers for problem in report.problems if "rmpeer" in problem.remedy]
    assert offers == ([(OLD.name,)] if is_offered else [])


def test_until_the_removal_the_name_is_ambiguous_and_the_running_host_is_suggested():
    shared = {"n3": (OLD.name, NEW.name)}
    dns = DnsStatus(domain="mesh.internal", upstream=(), entries=0, answered=0, dropped=0, shared_names=shared)
    report = replace(report_of(peers=[OURS, OLD, NEW]), dns=dns)
    assert f"NAME.{NEW.name}.mesh.internal" in peer_view(report)
    with pytest.raises(UserError) as caught:
        find_peer(report, "n3")
    assert caught.value.remedy.startswith(f"use {NEW.name} ") and f"rmpeer {OLD.name}" in caught.value.remedy


def test_a_silent_ephemeral_host_needs_no_removal_to_yield_its_name():
    report = report_of(peers=[OURS, replace(OLD, is_ephemeral=True), NEW])
    assert report.ok
    assert find_peer(report, "n3").name == NEW.name


@pytest.mark.parametrize("nickname", ["n3", "n3.example.com"])
def test_after_the_removal_the_name_means_the_new_host(nickname):
    report = after_removal(OLD, replace(NEW, nickname=nickname))
    assert report.ok
    assert find_peer(report, "n3").name == NEW.name
    assert find_peer(report, "n3").display_name == distinct_names(report)[NEW.name] == nickname
    assert OLD.name not in peer_view(report)
    assert "Peers: 2 " in text.overview(report)
    assert "that host was removed from the mesh" in why(report, "n1", OLD.name)


@pytest.mark.parametrize(
    ("old", "new", "name"),
    [
        pytest.param(replace(OLD, tunnel="live"), NEW, "n3", id="its agent restarts"),
        pytest.param(OLD, replace(NEW, nickname=OLD.name), OLD.name, id="its ID"),
    ],
)
def test_a_member_does_not_get_what_is_still_a_removed_hosts_own(old, new, name):
    with pytest.raises(UserError, match="2 hosts are called"):
        find_peer(after_removal(old, new), name)


def test_removed_hosts_do_not_make_a_host_look_cut_off_on_the_map():
    assert not HostAnswer.from_report(after_removal(OLD), flows=None).is_cut_off
