"""Mirrors in a real kernel, with a directory in which other hosts say what a test lets them say."""

import asyncio
from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace

from tests.toolkit.lab import UNSAVED
from tests.toolkit.waiting import until
from tests.unit.weavemesh.directory_host import FAR, LIAR, OTHER, Host
from weavemesh.base.grace import problems_after_grace
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import ruleset as nftables
from weavemesh.mesh.directory.model import Entry
from weavemesh.operations.mirror import mirrors as service
from weavemesh.operations.mirror.mirrors import Mirrors
from weavemesh.operations.mirror.saved import Mirror

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]

WEB, COLLECTOR = Entry(IPv4Address("10.32.0.9"), "web", "container"), Entry(FAR, "suricata", "container")
MIRROR = Mirror("web", "suricata", OTHER)
LINK = host_ifname("web")
RULES = f"""table netdev weavemesh-mirror {{
	chain from-{LINK}-2 {{
		type filter hook ingress device "{LINK}" priority filter; policy accept;
		icmp type destination-unreachable icmp code port-unreachable @th,240,16 0x12b5 accept
		dup to "wmm0a200046-in" comment "web to suricata"
	}}

	chain to-{LINK}-2 {{
		type filter hook egress device "{LINK}" priority filter; policy accept;
		udp dport 4789 accept
		dup to "wmm0a200046-in" comment "web to suricata"
	}}

	chain wmm0a200046-out-5 {{
		type filter hook ingress device "wmm0a200046-out" priority filter; policy accept;
		fwd to "wmm0a200046"
	}}

	chain wmm0a200046-3 {{
		type filter hook ingress device "wmm0a200046" priority filter; policy accept;
		drop
	}}
}}
"""


def with_mirrors(machine, host, play):
    """Run the mirrors of a host with the container `web`. Another host, OTHER, has the collector."""

    async def scenario(directory, pool):
        await pool.allocate(HOST_IDENT, deadline_s=5)
        directory.put("web", WEB)
        host.say(OTHER, COLLECTOR)
        async with asyncio.TaskGroup() as group:
            mirrors = Mirrors(kernel=HostKernel(), directory=directory, pool=pool, folder=host.state)
            running = group.create_task(mirrors.run())
            await play(mirrors)
            running.cancel()

    if LINK not in machine.ip("link"):
        machine.ip("link", "add", LINK, "type", "bridge")
    machine.call_async(lambda: host.run(scenario))


def test_rules_and_interfaces_follow_the_mirrors(machine, tmp_path, monkeypatch):
    monkeypatch.setattr(service, "CHECK_INTERVAL_S", 0.1)

    async def add(mirrors):
        await mirrors.add(MIRROR)
        assert machine.nft("list ruleset").replace(UNSAVED, "") == RULES
        machine.ip("link", "delete", "wmm0a200046-in")
        machine.nft("flush ruleset")
        await until(lambda: machine.nft("list ruleset").count('dup to "wmm0a200046-in"') == 2)

    async def find_again_and_remove(mirrors):
        assert tuple(mirrors) == (MIRROR,)
        await mirrors.remove("web")
        assert machine.nft("list ruleset") == ""
        assert "wmm" not in machine.ip("link")

    host = Host(tmp_path)
    with_mirrors(machine, host, add)
    with_mirrors(machine, host, find_again_and_remove)


def test_a_mirror_ends_when_its_collector_was_gone_for_long(machine, tmp_path, monkeypatch):
    monkeypatch.setattr(service.codes, "MIRROR_INTERRUPTED", replace(service.codes.MIRROR_INTERRUPTED, grace_s=0.1))
    monkeypatch.setattr(service, "CHECK_INTERVAL_S", 0.1)
    host = Host(tmp_path)

    async def play(mirrors):
        await mirrors.add(MIRROR)
        host.say(LIAR, Entry(IPv4Address("10.32.0.130"), "suricata", "container"))
        host.say(OTHER)
        await until(lambda: any(problems_after_grace(mirrors.problems())))
        (problem,) = problems_after_grace(mirrors.problems())
        assert (problem.code, problem.subject) == ("mirror-interrupted", "web") and "suricata is" in problem.sentence
        assert mirrors.collector(MIRROR) is None, "another host must not get the copies"
        # Not earlier, because the problem ends with the mirror.
        monkeypatch.setattr(service, "GONE_S", 0.5)
        await until(lambda: tuple(mirrors) == ())
        assert not any(problems_after_grace(mirrors.problems()))
        await until(lambda: "wmm" not in machine.ip("link"))

    with_mirrors(machine, host, play)


def test_an_old_kernel_copies_only_what_the_pod_sends(machine, tmp_path, monkeypatch):
    async def has_none():
        return False

    monkeypatch.setattr(nftables, "has_egress", has_none)

    async def play(mirrors):
        await mirrors.add(MIRROR)
        assert mirrors.has_egress is False
        assert "hook egress" not in machine.nft("list ruleset")
        assert f"chain from-{LINK}" in machine.nft("list ruleset")

    with_mirrors(machine, Host(tmp_path), play)
