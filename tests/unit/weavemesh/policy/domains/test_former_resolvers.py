"""Tests that the resolvers that a pod started with are remembered, even across restarts of the agent."""

import asyncio
from ipaddress import ip_address

from weavemesh.policy.domains.former_resolvers import FormerResolvers

HOME, OFFICE, HOTEL = (frozenset({ip_address(f"192.0.2.{number}")}) for number in (1, 2, 3))


def restarted(former, folder, pods):
    asyncio.run(former.autosave.save_now())
    successor = FormerResolvers(folder)
    successor.load(pods)
    return successor


def test_each_pod_keeps_only_the_resolvers_of_its_own_start(tmp_path):
    former = FormerResolvers(tmp_path)
    former.update(HOME, {"early"})
    former.update(OFFICE, {"early", "middle"})
    former.update(HOTEL, {"early", "middle", "late"})
    assert [former.of(pod) for pod in ("early", "middle", "late")] == [HOME, OFFICE, set()]


def test_a_resolver_that_the_host_still_has_or_has_again_is_not_former(tmp_path):
    former = FormerResolvers(tmp_path)
    former.update(HOME | OFFICE, {"pod"})
    for now, expected in ((OFFICE, HOME), (frozenset(), HOME | OFFICE), (HOME | OFFICE, set()), (HOME, OFFICE)):
        former.update(now, {"pod"})
        assert former.of("pod") == expected


def test_a_restarted_pod_has_no_former_resolvers(tmp_path):
    former = FormerResolvers(tmp_path)
    for resolvers, pods in ((HOME, {"pod"}), (OFFICE, {"pod"}), (OFFICE, set()), (OFFICE, {"pod"})):
        former.update(resolvers, pods)
    assert former.of("pod") == set()


def test_changes_before_and_during_a_stop_of_the_agent_are_remembered(tmp_path):
    former, pods = FormerResolvers(tmp_path), {"early", "middle"}
    former.update(HOME, {"early"})
    former.update(OFFICE, pods)
    former = restarted(former, tmp_path, pods)
    former.update(HOTEL, pods)
    assert (former.of("early"), former.of("middle")) == (HOME, OFFICE)


def test_a_host_without_pods_writes_nothing_and_a_damaged_file_is_ignored(tmp_path):
    former = FormerResolvers(tmp_path)
    former.update(HOME, set())
    former = restarted(former, tmp_path, set())
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "resolvers").write_text("damaged")
    (tmp_path / "resolvers").chmod(0o600)
    former = restarted(former, tmp_path, {"pod"})
    former.update(OFFICE, {"pod"})
    assert former.of("pod") == set()
