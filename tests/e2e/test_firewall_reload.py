"""The operator's firewall reloads as without weavemesh, and the agent then repairs its tables."""

import json
import re
import select
import socket

import pytest

from tests.toolkit.agent import codes_of, kill_agent, notes_of, share_secret, wait_for_code, wait_until_well
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.policy_stream import PORT, PolicyStream
from tests.toolkit.slow_agent import agent_pid, paused

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FILE = "/etc/nftables.conf"
STOCK = """#!/usr/sbin/nft -f

flush ruleset

table inet filter {
	chain input {
		type filter hook input priority filter;
	}
}
"""


@pytest.fixture
def host(lab):
    (machine,) = lab.lan("one")
    share_secret(machine)
    machine.write_file(FILE, STOCK)
    return machine


def wait_for_repair(host):
    tables = ("guard", "pods", "policy", "transit")
    wait_until(lambda: all(f"weavemesh-{name}" in host.nft("list tables") for name in tables), what="the repair")


def loads_at_boot(machine):
    saved = machine.nft("list ruleset")
    return machine.run("unshare", "--net", "nft", "--file", "-", stdin=saved, check=False).returncode == 0


def test_a_flush_is_repaired_and_the_two_lines_of_the_note_avoid_the_gap(host):
    host.weavemesh("up")
    assert FILE not in notes_of(host), "without policies, a flush interrupts nothing"
    stream = PolicyStream(host)
    with stream.checked(may_lose=True):
        host.nft("--file", FILE)
        wait_for_repair(host)
    wait_until_well(host)

    lines = re.search("the two lines `(.*?)` and `(.*?)`", notes_of(host)).groups()
    host.write_file(FILE, STOCK.replace("flush ruleset", "\n".join(lines)))
    host.nft("delete table inet filter")
    with stream.checked():
        for _ in range(5):
            host.nft("--file", FILE)
        assert FILE not in notes_of(host)
        kill_agent(host)
        assert json.loads(host.nft("--json", "list ruleset")) and loads_at_boot(host)
        host.weavemesh("up")


def test_a_saved_ruleset_that_names_our_tables_loads_at_once_and_is_reported(host):
    host.weavemesh("up")
    PolicyStream(host)
    host.nft("--file", FILE)
    wait_for_repair(host)
    host.write_file(FILE, "flush ruleset\n" + host.nft("list ruleset"))
    host.nft("--file", FILE)
    problem = wait_for_code(host, "ruleset-has-our-tables")
    assert problem["subject"] == FILE
    wait_until(lambda: codes_of(host) == [problem["code"]], what="the repair")

    for first, last in reversed(re.findall(r"(\d+)-(\d+)", problem["remedy"])):
        host.run("sed", "-i", f"{first},{last}d", FILE)
    host.nft("--file", FILE)
    wait_until_well(host)
    assert "table inet filter" in host.nft("list tables")


@pytest.mark.parametrize("is_stateful", [True, False], ids=["stateful firewall", "no conntrack"])
def test_a_denied_connection_that_began_in_the_gap_ends_with_the_repair(host, is_stateful):
    """An agent in a container has no gate. Without conntrack in the gap, the client must send first afterwards."""
    host.environment["WEAVEMESH_SERVICE"] = "container"
    host.weavemesh("up")
    stream = PolicyStream(host)
    address = stream.addresses[0], PORT
    with stream.db.call(lambda: socket.create_server(address)) as listener:
        with paused(agent_pid(host)):
            host.reload_firewall() if is_stateful else host.nft("--file", FILE)
            client = stream.guest.call(lambda: socket.create_connection(address, timeout=60))
            server, _ = listener.accept()
        with client, server:
            wait_for_repair(host)
            ends = [(client, server), (server, client)]
            for sender, receiver in reversed(ends) if is_stateful else ends[:1]:
                sender.send(b"denied")
                assert not select.select([receiver], [], [], 1)[0]


def test_the_boot_guards_table_is_taken_over_without_a_gap(host):
    host.nft(COUNTING)
    host.weavemesh("up")
    # This rule wins against the agent's routes, so only the guard's table stops the packets.
    host.ip("route", "add", "default", "via", "192.0.2.99", "table", "100")
    host.ip("rule", "add", "to", "10.40.0.9", "table", "100")
    host.weavemesh("stop")
    host.nft("delete table inet weavemesh-guard")
    assert leaves(host, "10.40.0.9")
    host.run(str(BIN / "weavemesh-guard"), "load")
    with no_leak(host, [host], "10.40.0.9"):
        host.weavemesh("up")
    assert "chain steering" in host.nft("list table inet weavemesh-guard")


def test_a_flow_from_outside_is_cut_off_although_conntrack_saw_its_reply_first(lab):
    host, outside = lab.lan("one", "outside")
    host.weavemesh("up", "--init")
    web, (address, _) = host.add_container("web")
    outside.ip("route", "add", address, "via", "192.0.2.1")
    client, server = (place.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) for place in (outside, web))

    def request():
        """Return the source of a request, or None if it does not arrive."""
        client.sendto(b"request", (address, 7000))
        return server.recvfrom(100)[1] if select.select([server], [], [], 2)[0] else None

    with client, server:
        server.bind((address, 7000))
        with paused(agent_pid(host)):
            host.nft("flush ruleset")
            source = request()
            host.reload_firewall()
            server.sendto(b"reply", source)
            assert request()
        wait_until(lambda: not request(), what="the end of the flow")
        server.sendto(b"late reply", source)
        assert not request()
