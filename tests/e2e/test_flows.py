"""`weavemesh flows` shows connections with names, and what network policies deny."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import start_mesh, wait_until_well
from tests.toolkit.lab import BIN, running, wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

POLICY = "policies: {database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}}"
SERVICE = """
add table ip services
add chain ip services to { type nat hook prerouting priority -100; }
add rule ip services to ip daddr 10.96.0.10 tcp dport 80 dnat to %s:5432
"""
SERVE = """
import socket
with socket.create_server(("", 5432)) as server:
    while True:
        server.accept()[0].close()
"""
CONNECT = """
import socket, sys
with socket.socket() as client:
    client.settimeout(0.2)
    print(client.connect_ex((sys.argv[1], int(sys.argv[2]))))
"""


def connect(client, address, port):
    return client.run(sys.executable, "-c", CONNECT, address, str(port)).stdout == "0\n"


def flows(machine):
    """What the kernel holds now, and the last denials."""
    return json.loads(machine.weavemesh("flows", "--json").stdout)


def what(line):
    """A line without time and padding."""
    return " ".join(line.split()[1:])


@contextmanager
def following(machine):
    """The lines that `weavemesh flows --follow --pod db` prints, without the header."""
    command = machine.start(str(BIN / "weavemesh"), "flows", "--follow", "--pod", "db", stdout=subprocess.PIPE)
    assert command.stdout is not None
    with command.stdout, running(command):
        assert command.stdout.readline().startswith("TIME")
        yield command.stdout


def test_flows_have_names_and_verdicts(pair):
    machine, _ = pair
    machine.ip("route", "add", "default", "via", "192.0.2.2")
    machine.weavemesh("up")
    (web, (web4, _)), (tool, (tool4, _)), (db, (db4, _)) = map(machine.add_container, ("web", "tool", "db"))
    machine.apply_policy(POLICY)
    machine.run("nft", "-f", "-", stdin=SERVICE % db4)
    machine.run("sysctl", "-w", "net.netfilter.nf_conntrack_tcp_timeout_time_wait=1")
    with running(db.start(sys.executable, "-c", SERVE)):
        wait_until(lambda: db.run("ss", "-Hltn").stdout, what="the server")
        with following(machine) as news:
            assert not connect(tool, db4, 5432)
            assert what(next(news)) == f"tool ({tool4}) db ({db4}) tcp/5432 1 denied by database"
            # This comes last, because the kernel may report its end at any time after a second.
            assert connect(web, "10.96.0.10", 80)
            through_service = f"web ({web4}) db ({db4}) via 10.96.0.10:80 tcp/5432"
            assert what(next(news)) == f"new {through_service} allowed"

            # The kernel notices that the time of a connection is over when somebody lists it.
            wait_until(lambda: all(flow["verdict"] == "denied" for flow in flows(machine)), what="the end")
            ended = next(line for line in map(what, news) if line.startswith(f"ended {through_service}"))
            assert ended.endswith(" B allowed")

        machine.run("sysctl", "-w", "net.netfilter.nf_conntrack_tcp_timeout_time_wait=120")
        assert connect(web, db4, 5432)
        assert not connect(web, "198.51.100.9", 443)
        held, lost, denied = flows(machine)

    for command in (["flows", "--follow"], ["policy", "watch"]):
        reader = machine.start("sh", "-c", f"{BIN}/weavemesh {' '.join(command)} | head -n 0")
        assert reader.wait(timeout=30) == 0, "a command ends with its reader, also if there is no news"
    assert (held["state"], held["source_name"], held["destination_name"]) == ("ended", "web", "db")
    assert held["packets"] >= 6 and held["bytes"] >= 300
    assert (lost["state"], lost["destination"]) == ("unanswered", "198.51.100.9")
    assert (denied["source_name"], denied["verdict"], denied["policies"]) == ("tool", "denied", ["database"])


@pytest.mark.long
def test_the_next_pod_with_an_address_does_not_inherit_its_connections(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until_well(one, other)
    for machine in pair:
        machine.run("sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=600")
    (first, (address, _)), (_, servers) = one.add_container("first"), other.add_container("db")

    def send(pod, name):
        wait_until(lambda: f"\n{name} " in other.weavemesh("ps", "--all").stdout, what=f"{name} on the other host")
        for server in servers:
            wait_until(lambda: pod.answers(server), what="a path")  # noqa: B023
            pod.run("bash", "-c", f"echo >/dev/udp/{server}/7")

    def clients(machine):
        return sorted((flow["source_name"], flow["connections"]) for flow in flows(machine) if flow["port"] == 7)

    send(first, "first")
    one.weavemesh("detach", "first")
    second = one.add_netns("second")
    one.weavemesh("attach", "second", "--default-route", "--address", address)
    send(second, "second")
    assert clients(one) == clients(other) == 2 * [("first", 1)] + 2 * [("second", 1)]
    assert "first" not in one.weavemesh("flows", "--pod", "second").stdout


@pytest.mark.long
def test_a_host_that_cannot_count_bytes_is_well_and_says_so_with_its_flows(pair):
    machine, _ = pair
    setting = "/proc/sys/net/netfilter/nf_conntrack_acct"
    machine.run("sh", "-c", f"echo 0 >{setting} && mount --bind -o ro {setting} {setting}")
    machine.weavemesh("up")
    assert machine.status()["problems"] == []
    assert "nf_conntrack_acct=1" in machine.weavemesh("flows").stderr
