"""The address ring of real agents: its creation, transfers and reclaimed blocks. No address is used twice."""

import json
import time
from ipaddress import IPv4Address, IPv4Network

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import addresses_of, bring_up, kill_agent, leftovers, wait_until_well, without_ids
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

ALL = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
RANGE = "10.32.0.0/26"
LEASE_S = 60.0


def up_together(*starts):
    """Run `weavemesh up` on all machines at the same time; each succeeds."""
    started = [(machine, machine.start(str(BIN / "weavemesh"), "up", *words, stderr=-1)) for machine, words in starts]
    for machine, process in started:
        error = process.communicate(timeout=120)[1]
        assert process.returncode == 0, f"{machine.name}: {error}"


def ipam(machine):
    return machine.status()["ipam"]


def owners(machine):
    """Blocks of each peer, by nickname."""
    return {entry["nickname"]: tuple(entry["ranges"]) for entry in ipam(machine)["entries"]}


def fails(machine, *words, says):
    """`weavemesh …` fails with an error that contains these words."""
    result = machine.weavemesh(*words, check=False)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    assert says in result.stderr, result.stderr
    return result.stderr


def join(trio):
    """Start the three agents in one mesh, which the first one creates."""
    one, two, three = trio
    one.weavemesh("up", "--ipalloc-range", RANGE)
    for machine in (two, three):
        machine.weavemesh("up", "--ipalloc-range", RANGE, "192.0.2.1")
    return one, two, three


def test_hosts_that_name_each_other_create_one_mesh(trio):
    one, two, three = trio
    up_together((one, ALL), (two, ("192.0.2.1", "192.0.2.3")), (three, ALL))
    assert len({ipam(machine)["ring_id"] for machine in trio}) == 1
    wait_until_well(*trio)
    assert all(owners(one).keys() == {"one", "two", "three"} for _ in trio)
    near, far = one.add_pod("pod1"), three.add_pod("pod1")
    assert near.answers(str(far.ipv4)) and far.answers(str(near.ipv6))
    ring = ipam(two)["ring_id"]
    two.restart_agent("--observer", "192.0.2.1")
    assert ipam(two)["ring_id"] == ring


@pytest.mark.long
def test_a_mesh_needs_a_majority_of_its_initial_peers(pair):
    one, other = pair
    up = ("up", "--initial-peers", "3", "192.0.2.2", "--wait", "2")
    reason = "1 more of 3 initial hosts: heard of one ("
    wait_until(lambda: reason in fails(one, *up, says="is not ready"), what="the reason, once the agent has started")
    one.weavemesh("stop")
    up_together((one, ("--initial-peers", "3", "192.0.2.2")), (other, ("--initial-peers", "3", "192.0.2.1")))
    assert ipam(one)["ring_id"] == ipam(other)["ring_id"]
    assert owners(one).keys() == {"one", "other"}


@pytest.mark.long
def test_a_removed_host_that_returns_keeps_its_blocks(trio):
    one, two, three = join(trio)
    near, far, lost = one.add_pod("pod1"), two.add_pod("pod1"), three.add_pod("pod1")
    assert near.answers(str(lost.ipv4))
    assert "weavemesh expel " in fails(one, "rmpeer", "three", says="a running host cannot be removed")
    before = owners(one)
    kill_agent(three)
    wait_until(
        lambda: all(
            "three is unreachable" in without_ids(host.weavemesh("status", check=False).stdout) for host in (one, two)
        ),
        what="its end to be noticed",
    )
    told = one.weavemesh("rmpeer", "three").stdout
    assert "three is removed; other hosts can use its " in without_ids(told)
    wait_until_well(one, two)
    assert "three was removed; others use its addresses in " in two.weavemesh("status", "ipam").stdout

    three.weavemesh("up")
    wait_until_well(*trio)
    assert [owners(machine) for machine in trio] == [before] * 3
    assert lost.answers(str(far.ipv4)) and near.answers(str(lost.ipv6))
    assert not ipam(one)["gone"]


@pytest.mark.long
def test_blocks_of_a_removed_host_are_reclaimed_after_its_lease(trio):
    one, two, three = trio
    one.weavemesh("up", "--ipalloc-range", RANGE)
    two.weavemesh("up", "--ipalloc-range", RANGE, "192.0.2.1")
    three.weavemesh("up", "--ipalloc-range", RANGE, "--lease", "1m", "192.0.2.1")
    lost = three.add_pod("pod1")
    laptop = json.loads(three.weavemesh("device", "add", "laptop", "--json").stdout)["addresses"][0]
    kill_agent(three)
    ended = time.monotonic()
    wait_until(
        lambda: "three is unreach" in without_ids(two.weavemesh("status", check=False).stdout),
        what="its end to be noticed",
    )
    two.weavemesh("rmpeer", "three")
    wait_until(lambda: time.monotonic() > ended + 2 * LEASE_S, what="two leases to pass", seconds=2 * LEASE_S)
    wait_until(lambda: owners(two).keys() == {"one", "two"}, what="its addresses to be reclaimed")
    assert "three" not in one.weavemesh("status", "peers").stdout

    def is_claimed():
        return two.weavemesh("ipam", "claim", "heir", str(lost.ipv4), check=False).returncode == 0

    wait_until(is_claimed, what="them to be used")
    two.weavemesh("ipam", "claim", "second-heir", laptop)

    # It learns this before it uses any address, and gets a new block.
    three.weavemesh("up")
    new = three.add_pod("pod2")
    assert new.ipv4 != lost.ipv4
    near = one.add_pod("pod1")
    # The first packet may be lost: the old tunnel session exists only on this host.
    wait_until(lambda: new.answers(str(near.ipv4), seconds=1), what="its containers to be reached")
    assert f"{lost.ipv4} in use here belongs to " in three.weavemesh("status", check=False).stdout
    lost.cni("DEL")
    problem = agent.wait_for_code(three, "device-blocked")
    wait_until(lambda: laptop not in three.run("wg", "show", "wmdevices").stdout, what="the device to be cut off")
    assert "wmdevices" not in three.ip("route", "get", laptop)
    follow_remedy(three, problem)
    wait_until_well(*trio)


def test_a_peer_that_leaves_gives_its_blocks_to_another(pair):
    one, other = pair
    bring_up(one, other)
    name = other.status()["agent"]["name"]
    left = other.weavemesh("down", "--leave").stdout
    assert "has left the mesh" in left
    assert leftovers(other) == []
    assert other.run("ls", "/var/lib/weavemesh", check=False).stdout == ""
    assert owners(one) == {"one": ("10.32.0.0/12",)}
    assert not ipam(one)["gone"]
    wait_until_well(one)
    other.weavemesh("up", "192.0.2.1")
    assert other.status()["agent"]["name"] != name
    assert one.add_pod("pod2").answers(str(other.add_pod("pod2").ipv4))
    other.weavemesh("down", "--leave")
    wait_until_well(one)
    assert "last host" in one.weavemesh("down", "--leave").stdout
    assert leftovers(one) == []


@pytest.mark.long
def test_a_host_that_gives_away_its_block_gets_another_one(pair):
    one, other = pair
    near, far = bring_up(one, other)
    (network,) = owners(one)["other"]
    other.weavemesh("ipam", "yield", network, "one")
    told = f"{far.ipv4} in use here belongs to "
    wait_until(lambda: told in other.weavemesh("status", check=False).stdout, what="the container to be named")
    far.cni("DEL")
    wait_until_well(one, other)
    far.add()
    assert all(address not in IPv4Network(network) for address in (far.ipv4, IPv4Address(addresses_of(other)[0])))
    assert near.answers(str(far.ipv4)) and one.answers(addresses_of(other)[0])


@pytest.mark.long
def test_addresses_can_be_allocated_claimed_and_released(pair):
    one, other = pair
    one.weavemesh("up", "--ipalloc-default-subnet", "10.40.0.0/16")
    other.weavemesh("up", "192.0.2.1")
    first = one.weavemesh("ipam", "allocate", "gateway").stdout.strip()
    assert IPv4Address(first) in IPv4Network("10.40.0.0/16")
    assert one.weavemesh("ipam", "lookup", "gateway").stdout.strip() == first
    assert "gateway" in one.weavemesh("ipam", "lookup", first).stdout
    assert " one" in other.weavemesh("ipam", "lookup", first).stdout
    assert "one (" not in fails(other, "ipam", "claim", "thief", first, says="is in use at one")
    theirs = str(IPv4Network(owners(one)["other"][0]).broadcast_address - 1)
    answer = json.loads(one.weavemesh("ipam", "claim", "printer", theirs, "--json").stdout)
    assert (answer["address"], answer["ident"], answer["nickname"]) == (theirs, "printer", "one")
    fails(one, "ipam", "claim", "printer", first, says="already has")
    fails(one, "ipam", "claim", "far", "10.200.0.1", says="is not in 10.32.0.0/12")
    assert "is free again" in one.weavemesh("ipam", "release", "printer").stdout
    kill_agent(one)
    one.weavemesh("up")
    assert one.weavemesh("ipam", "claim", "after", theirs).stdout.strip() == theirs
    assert one.weavemesh("ipam", "lookup", "gateway").stdout.strip() == first
