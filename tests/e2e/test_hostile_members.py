"""What a hostile member of the mesh cannot do, and how a host with an old secret is excluded."""

import json
from functools import partial

import pytest

from gossip.record_store import NON_OWNERS_MAX
from tests.toolkit.agent import SECRET_FILE, addresses_of, start_mesh, undisturbed, wait_until_well, without_ids
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DROP_CONNECTIVITY_CHECKS = """
table inet deaf {
    chain in { type filter hook prerouting priority -500; iifname "eth0" udp dport 6783 @th,64,32 0x574d4b31 drop; }
    chain out { type filter hook postrouting priority -500; oifname "eth0" udp sport 6783 @th,64,32 0x574d4b31 drop; }
}
"""
"""Such a machine answers connectivity checks only inside the tunnel."""


hostile = partial(inventor, program="tests.toolkit.hostile_member")


@pytest.fixture
def mesh(trio):
    one, other, _ = trio
    start_mesh(one, other)
    return one, other


def counters(machine):
    return dict(machine.status()["router"]["counters"])


def known(machine):
    """Number of peers that an agent remembers, itself included."""
    return int(json.loads(machine.weavemesh("report").stdout)["agent"]["peers_known"])


def live_tunnels(machine):
    return int(machine.status()["encryption"]["live_tunnels"])


def test_messages_for_unknown_channels_are_not_forwarded(trio, mesh):
    one, other = mesh
    with undisturbed(one.add_pod("pod"), other.add_pod("pod")), hostile(trio[2], "192.0.2.1") as member:
        member.say("news 3000")
        wait_until(lambda: counters(one)["unregistered"] == 3000, what="the news to come")
    assert counters(other)["unregistered"] == 0


@pytest.mark.long
def test_invented_peers_are_limited_and_do_not_block_a_start(trio, mesh):
    mine, theirs = (machine.add_pod("pod") for machine in mesh)
    with undisturbed(mine, theirs), hostile(trio[2], "192.0.2.1") as member:
        member.say("peers 20000")
        wait_until(lambda: min(map(known, mesh)) > NON_OWNERS_MAX, what="the invented to be heard of")
        for machine in mesh:
            assert known(machine) <= NON_OWNERS_MAX + 3
            machine.restart_agent()
        wait_until(lambda: [live_tunnels(machine) for machine in mesh] == [1, 1], what="the tunnels to be found alive")


def test_a_copied_wireguard_key_does_not_break_a_tunnel(trio, mesh):
    mine, theirs = (machine.add_pod("pod") for machine in mesh)
    with undisturbed(mine, theirs), hostile(trio[2], "192.0.2.1") as member:
        member.say("keys 2")
        # The hostile member itself is the fifth.
        wait_until(lambda: all(known(machine) == 5 for machine in mesh), what="the copies to be heard of")
        assert [live_tunnels(machine) for machine in mesh] == [1, 1]


def test_an_endpoint_inside_the_mesh_causes_no_loop(trio, mesh):
    one, other = mesh
    liar = trio[2]
    liar.weavemesh("up", "192.0.2.1")
    inside = addresses_of(liar)[0]
    wait_until_well(one, other, liar)
    liar.weavemesh("stop")
    # `up` accepts such an address only if the host has already stored it.
    liar.write_file("/etc/weavemesh/options", f"WEAVEMESH_ADVERTISE={inside}:6783")
    liar.nft(DROP_CONNECTIVITY_CHECKS)
    with undisturbed(one.add_pod("pod"), other.add_pod("pod")):
        liar.weavemesh("up", "192.0.2.1", "--advertise", f"{inside}:6783")
        for machine in mesh:
            wait_until(lambda machine=machine: machine.answers(inside, seconds=1), what="an answer")
            assert sum(peer["tx_bytes"] for peer in machine.status()["peers"]) < 1_000_000


def test_a_false_claim_of_all_addresses_has_no_effect(trio, mesh):
    one, other = mesh
    mine, theirs = one.add_pod("pod"), other.add_pod("pod")
    with undisturbed(mine, theirs), hostile(trio[2], "192.0.2.1") as member:
        member.say("steal")
        for machine in mesh:
            wait_until(
                lambda machine=machine: "states that it owns" in machine.weavemesh("status", check=False).stdout,
                what="the thief to be named",
            )
        other.restart_agent()  # a restart does not help the attacker either
        assert " two" in one.weavemesh("ipam", "lookup", str(theirs.ipv4)).stdout
        assert " one" in other.weavemesh("ipam", "lookup", str(mine.ipv4)).stdout
        assert one.add_pod("late").answers(str(other.add_pod("late").ipv4))


@pytest.mark.long
def test_a_flood_of_messages_does_not_disturb_pods(trio, mesh):
    one, other = mesh
    with undisturbed(one.add_pod("pod"), other.add_pod("pod")):
        with hostile(trio[2], "192.0.2.1") as member:
            member.begin("flood 10")
            assert one.add_pod("late").answers(str(other.add_pod("late").ipv4))
            member.until("said")
        wait_until(lambda: all(counters(machine) == counters(machine) for machine in mesh), what="nothing more to come")


@pytest.mark.long
def test_an_agent_starts_with_a_damaged_mesh_file(mesh):
    one, other = mesh
    mine, theirs = one.add_pod("pod"), other.add_pod("pod")
    for script in ("truncate -s 70M", "printf garbage >", "rm"):
        with undisturbed(mine, theirs):
            one.weavemesh("stop")
            one.run("sh", "-c", f"{script} /var/lib/weavemesh/mesh")
            one.weavemesh("up")
            wait_until_well(one, other)


def test_a_host_with_only_the_old_secret_is_excluded(trio, mesh):
    one, other = mesh
    stolen = trio[2]
    stolen.weavemesh("up", "192.0.2.1")
    stolen.weavemesh("stop")
    with undisturbed(one.add_pod("pod"), other.add_pod("pod")), hostile(stolen, "192.0.2.1") as thief:
        one.weavemesh("secret", "rotate")
        other.write_file(f"{SECRET_FILE}.next", one.run("cat", f"{SECRET_FILE}.next").stdout)
        other.weavemesh("secret", "rotate")
        for machine in mesh:
            told = machine.weavemesh("secret", "rotate", "--forget").stdout
            assert "the mesh excludes them: " in told and " three (" in told and "weavemesh rmpeer" in told
        while "a different cluster secret" not in thief.until("no link"):
            pass
        assert "three is removed" in without_ids(one.weavemesh("rmpeer", "--without-secret").stdout)
        wait_until_well(one, other)
