"""A member fills limits that all hosts share. It loses first, and `status` names it."""

import re

import pytest

from gossip import UNPROVEN_MAX
from tests.toolkit.agent import file_of, resolve, share_secret, start_mesh, undisturbed, wait_until_well, without_ids
from tests.toolkit.inventor import NICKNAME, inventor
from tests.toolkit.lab import PROJECT, resident_mib, wait_until
from weavemesh.mesh.limits.excess import GUIDE

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

SLOW_S = 300
"""A thousand hosts take some seconds on an idle machine."""


def name_arrives(origin, other, name):
    pod = origin.add_pod(name)
    wait_until(lambda: resolve(other, name) == [str(pod.ipv4)], what="the name of a new pod")


def blamed(machine):
    """The problems about hosts that send too much."""
    problems = (f"{it['sentence']}; {it['remedy']}" for it in machine.status()["problems"])
    return "\n".join(problem for problem in problems if "sends too much" in problem)


def full_limits(machine):
    """What the member sends too much of. Whether rates are among these depends on the speed of the machine."""
    found = re.search(rf"{NICKNAME} sends too much \((.*?)\)", without_ids(blamed(machine)))
    return set(found[1].split(", ")) if found else set()


@pytest.mark.long
def test_announcements_of_documents_that_do_not_exist_keep_no_name_out(trio):
    one, two, three = trio
    start_mesh(one, two)
    wait_until_well(one, two)
    with inventor(three, "192.0.2.1") as member:
        for _ in range(3):
            member.say("announce 5120")
        name_arrives(two, one, "first")
        name_arrives(two, one, "second")


@pytest.mark.long
def test_thousand_usual_hosts_meet_no_limit_and_invented_ones_lose_first(lab):
    one, two, newcomer, hostile = lab.lan("one", "two", "newcomer", "hostile")
    share_secret(one, two, newcomer, hostile)
    start_mesh(one, two)
    mine, theirs = one.add_pod("mine"), two.add_pod("theirs")
    pid = two.status()["agent"]["pid"]
    before_mib = resident_mib(two, [pid])
    with inventor(hostile, "192.0.2.1") as member:
        member.say("hosts 1000")
        member.say("names 110 web-{host}-{entry}")
        wait_until(lambda: two.status()["dns"]["entries"] > 110_000, what="all names", seconds=SLOW_S)
        assert len(two.status()["peers"]) == 1003
        assert blamed(one) == blamed(two) == ""

        member.say("hosts 500")
        member.say("names 1024 {random}")
        wait_until(lambda: {"hosts", "names"} <= full_limits(one) and blamed(two), what="the problem", seconds=SLOW_S)
        assert f"{NICKNAME} ({member.linked[0]}) sends too much" in blamed(one)
        assert GUIDE in blamed(two) and (PROJECT / GUIDE).exists()
        wait_until(
            lambda: sum(peer["tunnel"] != "none" for peer in two.status()["peers"]) <= UNPROVEN_MAX + 1,
            what="the tunnels of hosts without a place to be removed",
            seconds=SLOW_S,
        )
        assert resident_mib(two, [pid]) - before_mib < 60, "without the limits, it is more than 1,000 MiB"
        name_arrives(one, two, "later")

        newcomer.weavemesh("up", "192.0.2.2", f"--wait={SLOW_S}", timeout_s=2 * SLOW_S)
        name_arrives(newcomer, one, "new")
        name_arrives(one, newcomer, "for-new")
    with undisturbed(mine, theirs):
        two.weavemesh("stop")
        two.weavemesh("up", f"--wait={SLOW_S}", timeout_s=2 * SLOW_S)
    assert file_of(two, "/var/lib/weavemesh/mesh").stat().st_size < 3 * 2**20, "their names are not stored"
    assert resolve(two, "mine") == [str(mine.ipv4)]


def test_member_that_only_floods_is_named_with_its_address(trio):
    one, two, three = trio
    start_mesh(one, two)
    with inventor(three, "192.0.2.1") as member:
        member.begin("flood 300 strangers unicasts bulk")
        wait_until(lambda: f"{NICKNAME} at 192.0.2.3 sends too much" in without_ids(blamed(one)), what="the problem")
        name_arrives(two, one, "new")
        assert not re.search(r"\bone \(", blamed(two))
