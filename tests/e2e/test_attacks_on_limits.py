"""Attacks from strangers, pods and neighbours do not disturb others: tried on real agents."""

import json
import sys
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import SECRET_FILE, file_of, leftovers, start_mesh, wait_until_well
from tests.toolkit.hostile import DISTANT, LISTEN, MANY_FLOWS, PLAY_BACK, SILENT_CALLS, SILENT_CROWD, at_work
from tests.toolkit.lab import wait_until
from tests.toolkit.pings import Pings
from tests.toolkit.remedies import run_remedy
from weavemesh.base import state_files
from weavemesh.base.state_directory import write_file

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


def test_a_weak_secret_needs_force(pair):
    one, other = pair
    chosen = "ManchesterUnited2019!"
    for machine in pair:
        machine.write_file(SECRET_FILE, chosen)
    refusal = one.weavemesh("up", check=False)
    assert refusal.returncode == 1
    assert "the cluster secret is weak" in refusal.stderr and chosen not in refusal.stderr
    assert "`weavemesh set --force-weak-secret`" in refusal.stderr
    assert leftovers(one) == []
    # An old mesh can keep its secret.
    run_remedy(one, refusal)
    one.weavemesh("up")
    other.environment["WEAVEMESH_FORCE_WEAK_SECRET"] = "yes"
    other.weavemesh("up", "192.0.2.1")
    assert one.add_pod("pod1").answers(str(other.add_pod("pod1").ipv4))


def test_random_bytes_are_a_valid_secret(pair):
    one, other = pair
    one.run("sh", "-c", f"head -c 32 /dev/urandom | base64 >{SECRET_FILE}")
    other.write_file(SECRET_FILE, one.run("cat", SECRET_FILE).stdout)
    start_mesh(one, other)


PROBE = """
import socket, sys
from weavemesh.mesh.connectivity.probing.probe_service import encode_probe
asker = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
asker.settimeout(1)
for _ in range(3):
    asker.sendto(encode_probe(7), (sys.argv[1], 6784))
    try:
        print("answer", asker.recv(100))
    except TimeoutError:
        print("silence")
"""


def test_probes_are_answered_only_through_the_tunnel(trio):
    one, two, neighbour = trio
    start_mesh(one, two)
    address = next(peer["addresses"][0] for peer in one.status()["peers"] if peer["ourselves"])
    neighbour.ip("route", "add", address, "via", "192.0.2.1")
    asked = (sys.executable, "-c", PROBE, address)
    assert "answer" in two.run(*asked).stdout
    assert "answer" not in neighbour.run(*asked).stdout
    assert "answer" not in one.add_pod("pod1").run(*asked).stdout, "a pod on the same host has no tunnel"


@pytest.mark.long
def test_probes_work_after_the_tunnel_device_was_replaced(pair):
    one, other = pair
    start_mesh(one, other)
    mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
    before = one.ip("-o", "link", "show", "wm0").split(":")[0]
    one.ip("link", "del", "wm0")
    wait_until(
        lambda: one.run("ip", "-o", "link", "show", "wm0", check=False).stdout.split(":")[0] not in ("", before),
        what="another device",
    )
    addresses = {peer["nickname"]: peer["addresses"][0] for peer in one.status()["peers"]}
    asked = ((one, addresses["other"]), (other, addresses["one"]))
    wait_until(
        lambda: all("answer" in machine.run(sys.executable, "-c", PROBE, address).stdout for machine, address in asked),
        what="both to answer through the tunnel",
    )
    wait_until_well(*pair)
    assert mine.answers(str(theirs.ipv4))


@contextmanager
def first_200_pings_answered(client, server):
    """Not `ping -c200`, which waits only 20 ms for its last answer if the others were fast."""
    with Pings(client, str(server.ipv4), interval_s=0.02) as flow:
        yield
        flow.wait_for_more(200)
    assert {number for _, number in flow.answers()} >= set(range(1, 201))


@pytest.mark.long
def test_a_distant_host_joins_while_strangers_open_many_connections(trio):
    one, distant, stranger = trio
    one.ip("address", "add", "2001:db8:1::1/64", "dev", "eth0", "nodad")
    stranger.ip("address", "add", "2001:db8:1::3/64", "dev", "eth0", "nodad")
    stranger.ip("route", "add", "local", "2001:db8:bad::/64", "dev", "lo")
    one.ip("route", "add", "2001:db8:bad::/64", "via", "2001:db8:1::3")
    one.weavemesh("up")
    calls = ("2001:db8:1::1", "6783", "2001:db8:bad::/64", "1000")
    with (
        at_work(distant, DISTANT, "7000", "192.0.2.1"),
        at_work(stranger, SILENT_CALLS, *calls) as attack,
    ):
        distant.weavemesh("up", "192.0.2.2:7000")
        mine, theirs = one.add_pod("pod1"), distant.add_pod("pod1")
        assert mine.answers(str(theirs.ipv4))
        with first_200_pings_answered(mine, theirs):
            pass
        assert attack.poll() is None, "the attack ended too early"


SCRAPE = "import urllib.request, sys; print(urllib.request.urlopen(sys.argv[1], timeout=20).read().decode())"


def test_silent_connections_do_not_block_the_metrics(pair):
    one, other = pair
    one.weavemesh("up", "--metrics-addr", "0.0.0.0:6782")
    with at_work(one.add_pod("pod1"), SILENT_CROWD, "192.0.2.1", "6782"):
        for _ in range(5):
            assert (
                "weavemesh_ready 1.0" in other.run(sys.executable, "-c", SCRAPE, "http://192.0.2.1:6782/metrics").stdout
            )


@pytest.mark.long
def test_status_reports_a_full_connection_tracking_table(pair):
    one, other = pair
    one.weavemesh("up", "--metrics-addr", "0.0.0.0:6782")
    pod = one.add_pod("pod1")
    wait_until_well(one)
    # Entries must not expire before the table is full, on a slow machine either.
    one.run("sysctl", "-qw", "net.netfilter.nf_conntrack_udp_timeout=600")
    # An address that does not answer: the datagrams are sent, and nobody receives them.
    one.ip("neighbour", "add", "192.0.2.99", "lladdr", "02:00:00:00:00:99", "dev", "eth0")
    with at_work(pod, MANY_FLOWS, "192.0.2.99"):
        wait_until(lambda: one.status()["problems"], seconds=100, what="a problem")
    [problem] = one.status()["problems"]
    assert problem["code"] == "conntrack-full"
    assert "sysctl -w net.netfilter.nf_conntrack_max=" in problem["remedy"]
    metrics = other.run(sys.executable, "-c", SCRAPE, "http://192.0.2.1:6782/metrics").stdout
    assert "\nweavemesh_conntrack_entries " in metrics and "\nweavemesh_conntrack_entries_limit " in metrics


def test_replayed_allocation_requests_are_ignored(lab, trio):
    relay, two, three = trio
    stranger = lab.machine("stranger")
    lab.wire(relay, "eth1=198.51.100.1/24", stranger, "eth0=198.51.100.2/24")
    two.ip("route", "add", "blackhole", "192.0.2.3")
    three.ip("route", "add", "blackhole", "192.0.2.2")

    def forwards():
        return bool(relay.status()["router"]["relayed"])

    def replay_answers():
        return stranger.run(sys.executable, "-c", PLAY_BACK, "198.51.100.1", stdin="".join(recorded)).stdout.strip()

    relay.weavemesh("up")
    with at_work(relay, LISTEN) as listener:
        two.weavemesh("up", "192.0.2.1")
        three.weavemesh("up", "192.0.2.1")
        mine, theirs = two.add_pod("pod1"), three.add_pod("pod1")
        wait_until(lambda: forwards() and mine.answers(str(theirs.ipv4)), what="a path over the relay")
        assert listener.stdout is not None
        recorded = [listener.stdout.readline() for _ in range(8)]
        with first_200_pings_answered(mine, theirs):
            assert replay_answers() == "0"
        for machine in (two, three):
            machine.weavemesh("stop")
    wait_until(lambda: not forwards(), seconds=90, what="the relay to forget the pair")
    assert replay_answers() == "0"
    assert not forwards()
    relay.restart_agent()
    assert replay_answers() == "0"
    assert not forwards()


@pytest.mark.long
def test_a_relay_forgets_a_forged_nonce_when_the_key_changes(trio):
    relay, two, three = trio
    two.ip("route", "add", "blackhole", "192.0.2.3")
    three.ip("route", "add", "blackhole", "192.0.2.2")
    relay.weavemesh("up")
    two.weavemesh("up", "192.0.2.1")
    relay.weavemesh("stop")
    forged = json.dumps({two.status()["agent"]["name"]: 2**64 - 1})
    write_file(file_of(relay, "/var/lib/weavemesh"), state_files.RELAY, forged.encode())
    relay.weavemesh("up")
    three.weavemesh("up", "192.0.2.1")
    wait_until(lambda: "no-tunnel" in str(three.status()["problems"]), what="the lockout")
    assert not relay.status()["router"]["relayed"]
    two.weavemesh("rotate-key")
    wait_until(lambda: relay.status()["router"]["relayed"], what="a path over the relay")
