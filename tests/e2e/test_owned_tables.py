"""Where the kernel can, it keeps the agent's filter tables, and that does not break the operator's ruleset."""

import json
import re

import pytest

from tests.toolkit.agent import codes_of, kill_agent, log_lines, share_secret, wait_for_code, wait_until_well
from tests.toolkit.current_nft import nft_of
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.policy_stream import PolicyStream
from tests.toolkit.small_kernel import HAS_TABLE_OWNERSHIP, needs_table_ownership, without_table_ownership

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


def owned(machine):
    names = re.findall(r"table \w+ weavemesh-(\S+) {.*\n\tflags owner", machine.nft("list ruleset"))
    return {re.sub("-.$", "", name) for name in names}


def loads_at_boot(machine):
    saved = machine.nft("list ruleset")
    return machine.run("unshare", "--net", "nft", "--file", "-", stdin=saved, check=False).returncode == 0


@needs_table_ownership
def test_no_reload_restart_or_crash_opens_a_policy(host):
    host.weavemesh("up")
    with PolicyStream(host).checked():
        for end in (kill_agent, lambda machine: machine.weavemesh("stop"), None):
            for _ in range(5):
                host.nft("--file", FILE)
            assert owned(host) >= {"guard", "pods", "policy", "transit"}
            if end:
                end(host)
                assert not owned(host), "no child process has the socket"
                host.weavemesh("up")
    wait_until_well(host)
    assert "Tables: owned" in host.weavemesh("status", "--details").stdout
    host.run(
        "sh", "-ec", "iptables-nft -A INPUT -j ACCEPT; iptables-nft-save >/run/saved; iptables-nft-restore /run/saved"
    )
    assert json.loads(host.nft("--json", "list ruleset")) and loads_at_boot(host)
    host.weavemesh("stop")
    assert json.loads(host.nft("--json", "list ruleset")) and loads_at_boot(host)
    assert not [line for line in log_lines(host) if "the flags of" in line]


@needs_table_ownership
def test_the_agent_gives_way_to_a_saved_ruleset_that_names_its_tables(host):
    host.weavemesh("up")
    stream = PolicyStream(host)
    host.nft("--file", FILE)
    with stream.checked():
        host.write_file(FILE, "flush ruleset\n" + host.nft("list ruleset"))
        problem = wait_for_code(host, "ruleset-has-our-tables")
    assert problem["subject"] == FILE and host.status()["nftables"] == "repaired"
    host.nft("--file", FILE)
    wait_until(lambda: codes_of(host) == [problem["code"]] and "policy" in host.nft("list tables"), what="the repair")

    for first, last in reversed(re.findall(r"(\d+)-(\d+)", problem["remedy"])):
        host.run("sed", "-i", f"{first},{last}d", FILE)
    wait_until_well(host)
    with stream.checked():
        host.nft("--file", FILE)
    assert "table inet filter" in host.nft("list tables")


@pytest.mark.long
@pytest.mark.parametrize("command", ["down", "reset"])
def test_the_tables_of_a_crashed_agent_can_be_removed(host, command):
    host.weavemesh("up")
    kill_agent(host)
    host.weavemesh(command)
    assert "weavemesh" not in host.nft("list tables")


def test_an_older_kernel_keeps_the_tables_after_a_crash_and_the_agent_repairs_them(host):
    if HAS_TABLE_OWNERSHIP:
        without_table_ownership(host)
    host.weavemesh("up")
    stream = PolicyStream(host)
    assert "Tables: repaired" in host.weavemesh("status", "--details").stdout
    host.nft("--file", FILE)
    tables = ("guard", "pods", "policy", "transit")
    wait_until(lambda: all(f"weavemesh-{name}" in host.nft("list tables") for name in tables), what="the repair")
    with stream.checked():
        kill_agent(host)
        assert loads_at_boot(host)


@needs_table_ownership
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
    assert "guard" in owned(host)


@pytest.mark.long
@needs_table_ownership
def test_a_current_nft_loads_what_it_saved_and_the_agent_takes_over(host):
    nft = nft_of("trixie")
    host.weavemesh("up")
    stream = PolicyStream(host)
    assert json.loads(host.run(*nft, "--json", "list ruleset").stdout)
    while_running = host.run(*nft, "list ruleset").stdout
    kill_agent(host)
    for saved in (host.run(*nft, "list ruleset").stdout, while_running):
        assert "persist" in saved
        host.run(*nft, "--file", "-", stdin=f"flush ruleset\n{saved}")
        with stream.checked():
            host.weavemesh("up")
            host.run(*nft, "--file", FILE)
            host.weavemesh("stop")
        assert "persist" not in host.run(*nft, "list ruleset").stdout
