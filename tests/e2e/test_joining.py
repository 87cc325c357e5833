"""Hosts that join each other after separate starts, copies and resets, and what `status` says meanwhile."""

import subprocess

import pytest

from tests.toolkit.agent import SECRET_FILE, kill_agent, leftovers, resolve, share_secret, start_mesh, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import run_remedy
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def ring(machine):
    return str(machine.status()["ipam"]["ring_id"])


def problems(machine):
    """The remedy of each problem, by its sentence."""
    return {problem["sentence"]: problem["remedy"] for problem in machine.status()["problems"]}


def told(machine, words):
    """Wait for a problem with these words; return its remedy."""

    def found():
        return tuple(remedy for sentence, remedy in problems(machine).items() if words in sentence)

    remedies = wait_until(found, what=f"{machine.name} to say {words!r}", seconds=120)
    assert len(remedies) == 1, remedies
    return remedies[0]


def assert_connected(one, other):
    wait_until(lambda: one.answers(str(other.ipv4), seconds=2), what="a pod to answer", seconds=120)
    assert other.answers(str(one.ipv6))


@pytest.mark.long
def test_two_meshes_merge_unless_both_have_pods(trio):
    one, two, three = trio
    for machine in trio:
        machine.weavemesh("up")
    assert len({ring(machine) for machine in trio}) == 3
    kept, near = ring(one), one.add_pod("pod1")

    two.weavemesh("connect", "192.0.2.1")
    wait_until(lambda: ring(two) == kept, what="the host without pods to give up its ring")
    wait_until_well(one, two)
    assert_connected(near, two.add_pod("pod1"))

    apart = three.add_pod("pod1")
    three.weavemesh("connect", "192.0.2.1")
    for machine in (one, three):
        assert "weavemesh reset" in told(machine, "two meshes were created separately")
    apart.cni("DEL")
    joined = three.weavemesh("up", "192.0.2.1")
    assert "ready" in joined.stdout
    wait_until(lambda: ring(three) == kept, what="it to join when its pod has gone")
    wait_until_well(*trio)
    assert_connected(near, three.add_pod("pod2"))


@pytest.mark.long
def test_an_observer_that_starts_without_a_network_joins_later(trio):
    one, two, three = trio
    three.ip("link", "set", "eth0", "down")
    three.weavemesh("up", "--observer", "--no-discovery", "192.0.2.2", "--wait", "0")
    one.weavemesh("up", "--no-discovery")
    two.weavemesh("up", "--no-discovery", "192.0.2.1")
    three.ip("link", "set", "eth0", "up")
    first = three.add_pod("pod1")
    assert_connected(first, one.add_pod("pod1"))
    wait_until_well(*trio)
    # Without discovery, there are only the links that were asked for.
    assert {link["nickname"] for link in three.status()["router"]["connections"]} == {"two"}


@pytest.mark.long
def test_agents_killed_while_two_meshes_merge_continue(pair):
    one, other = pair
    for machine in pair:
        machine.weavemesh("up")
    other.weavemesh("connect", "192.0.2.1")
    for machine in pair:
        kill_agent(machine)
    for machine in pair:
        machine.weavemesh(
            "up", "--wait", "0"
        )  # either of them may already have given up its ring, and then needs the other
    wait_until(lambda: ring(one) == ring(other), what="one ring")
    wait_until_well(*pair)
    assert_connected(one.add_pod("pod1"), other.add_pod("pod1"))


def test_a_host_joins_after_its_secret_was_corrected(pair):
    one, other = pair
    one.weavemesh("up")
    other.write_file(SECRET_FILE, ClusterSecret.generate().text())
    refused = other.weavemesh("up", "192.0.2.1", check=False)
    assert "different cluster secret" in refused.stderr and "`weavemesh help wrong-secret`" in refused.stderr
    assert refused.returncode == 1 and leftovers(other) == []
    assert "weavemesh" not in other.nft("list tables")
    other.write_file(SECRET_FILE, one.run("cat", SECRET_FILE).stdout)
    assert "kept" not in other.weavemesh("up", "192.0.2.1").stderr
    assert ring(one) == ring(other)
    wait_until_well(*pair)

    other.restart_agent("--wait", "0")
    assert other.weavemesh("status", "targets", check=False).returncode != 3, (
        "the agent answers as soon as `up` has returned"
    )


@pytest.mark.long
def test_a_copy_of_a_machine_is_detected_and_leaves_the_mesh(trio):
    one, original, copy = trio
    start_mesh(one, original)
    near, far = one.add_pod("pod1"), original.add_pod("pod1")

    def archive():
        """None if the agent has replaced a file while tar was reading."""
        tar = subprocess.run(original.command("tar", "-C", "/var/lib", "-c", "weavemesh"), stdout=subprocess.PIPE)
        return None if tar.returncode else tar.stdout

    folder = wait_until(archive, what="a copy of the state directory")
    subprocess.run(copy.command("tar", "-C", "/var/lib", "-x"), input=folder, check=True)
    copy.weavemesh("up", "192.0.2.1", check=False)

    assert "on this host" in told(copy, "this host is a copy of another machine")
    assert "copy of this host" in told(original, "another machine (three at 192.0.2.3:6783) uses this host's identity")
    assert "says that it is a copy" in told(one, "two at 192.0.2.2:6783 and three at 192.0.2.3:6783")
    assert_connected(near, far)

    copy.weavemesh("reset")
    original.weavemesh("stop")
    subprocess.run(copy.command("tar", "-C", "/var/lib", "-x"), input=archive(), check=True)
    copy.weavemesh("up", "192.0.2.1")
    original.weavemesh("up", "192.0.2.1", check=False)
    remedy = told(copy, "this host is a copy of another machine")
    assert "on this host" in remedy, "also if it starts first"
    assert_connected(near, far)

    run_remedy(copy, remedy, HOST="192.0.2.1")
    assert_connected(near, copy.add_pod("pod1"))


@pytest.mark.long
def test_a_host_that_was_rebuilt_at_another_address_gets_its_name_back_everywhere(lab):
    one, two, old, new = lab.lan("one", "two", "three", "three")
    share_secret(one, two, old, new)
    start_mesh(one, two, old)
    wait_until_well(one, two, old)
    old_id = old.status()["agent"]["name"]
    lab.power_off(old)
    new.weavemesh("up", "192.0.2.1")
    _, addresses = new.add_container("web")
    client, _ = two.add_container("client")

    remedy = told(one, "runs under the same name")
    assert old_id in remedy
    assert not resolve(client, "web.three"), "silence alone must not cost a host its name"
    run_remedy(one, remedy)
    wait_until_well(one, two, new)
    wait_until(lambda: addresses[0] in resolve(client, "web.three"), what="the name to resolve")
    assert "directly to 192.0.2.4" in two.weavemesh("why", "three").stdout
    two.weavemesh("check", "three")


@pytest.mark.long
def test_the_old_name_of_a_reset_host_can_be_removed(pair):
    one, other = pair
    start_mesh(one, other)
    old = other.status()["agent"]["name"]
    other.weavemesh("reset")
    other.weavemesh("up", "192.0.2.1")
    run_remedy(one, told(one, "now has its address"), choose=f"`weavemesh rmpeer {old}`")
    wait_until_well(*pair)
