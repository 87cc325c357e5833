"""What `nft list ruleset` prints of our tables loads on a host without our interfaces, and does no harm there."""

import asyncio
import socket
import sys
from functools import partial

import pytest

from tests.toolkit.current_nft import nft_of
from tests.toolkit.sample_tables import INTERFACES, MESH, chains_and_sets, refuses_missing_devices, samples
from tests.toolkit.waiting import until
from weavemesh.linux import claims
from weavemesh.linux.firewalls import checks
from weavemesh.linux.firewalls.needed_packets import Traffic
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import messages, ruleset
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.table_guard import NftTableGuard

pytestmark = pytest.mark.root

SUITES = [None, *(pytest.param(name, marks=pytest.mark.long) for name in ("trixie", "sid"))]
"""The releases of Debian whose `nft` is tried. None is this machine's."""


def add_interfaces(machine):
    machine.run("ip", "-batch", "-", stdin="\n".join(f"link add {name} type bridge" for name in INTERFACES))


def write(machine, tables, how=ruleset.apply):
    async def main():
        for table in tables:
            await how(table)

    machine.call_async(main)


def fill_sets(tables):
    """Add an element to each set that packets or DNS responses fill. Each field is the index of an interface."""
    index = socket.if_nametoindex("wmcast").to_bytes(4, sys.byteorder)
    for table in tables:
        for named in (named for named in table.maps if named.timeout_s or named.is_live):
            fields = (b"wmcast" if kind == nft.IFNAME else index for kind in named.key)
            key = tuple(field.ljust(16, b"\0")[: kind.size] for field, kind in zip(fields, named.key, strict=True))
            added = messages.change_keys(table.name, named.name, [messages.map_key(named, key)], [])
            with ruleset.open_socket() as kernel:
                ruleset.commit_on(kernel, list(added), table.family)


@pytest.fixture
def variants(machine):
    add_interfaces(machine)
    return machine.call_async(samples)


def test_every_table_has_a_sample(variants):
    assert {table.name: table.family for table in variants[0]} == {table.name: table.family for table in claims.TABLES}


def test_the_samples_have_each_stage_and_no_other_base_chain(variants):
    chains = [(table, chain) for tables in variants for table in tables for chain in table.chains if chain.hook]
    built = {(table.name, chain.hook, chain.priority, chain.type) for table, chain in chains}
    assert built == {(stage.table.name, stage.hook, stage.priority, stage.type) for stage in claims.STAGES}


@pytest.mark.parametrize("suite", SUITES)
def test_a_saved_ruleset_loads(lab, machine, variants, suite):
    program, booted = nft_of(suite) if suite else ["nft"], lab.machine("booted")
    if refuses_missing_devices(booted):
        # `status` warns of that.
        add_interfaces(booted)
    for tables in variants:
        machine.nft("flush ruleset")
        write(machine, tables)
        for options in ([], ["-s"]):
            machine.call(partial(fill_sets, tables))
            saved = machine.run(*program, *options, "list ruleset").stdout
            booted.run(*program, "flush ruleset")
            booted.run(*program, "-f", "-", stdin=saved)
            assert len(booted.run(*program, "list tables").stdout.splitlines()) == len(tables)


@pytest.mark.parametrize("suite", SUITES)
def test_a_saved_ruleset_loads_although_the_agent_has_repaired_its_tables_since_the_flush(machine, variants, suite):
    program = nft_of(suite) if suite else ["nft"]
    for tables in variants:
        machine.nft("flush ruleset; table inet operator")
        write(machine, tables)
        machine.call(partial(fill_sets, tables))
        saved = machine.run(*program, "list ruleset").stdout
        machine.nft("flush ruleset")
        write(machine, tables)
        machine.run(*program, "-f", "-", stdin=saved)
        assert "table inet operator" in machine.nft("list tables")


@pytest.mark.parametrize("suite", SUITES)
def test_our_rules_in_iptables_are_recognised_after_a_boot(lab, machine, suite):
    program, booted = nft_of(suite) if suite else ["nft"], lab.machine("booted")
    traffic = Traffic(interface="wm0", mesh=MESH)

    def rules_of(host):
        return [host.run(iptables, "-S").stdout for iptables in ("iptables-nft", "ip6tables-nft")]

    for iptables in ("iptables-nft", "ip6tables-nft"):
        machine.run(f"{iptables}-restore", stdin="*filter\n:FORWARD DROP\n:OUTPUT DROP\n-A INPUT -j DROP\nCOMMIT\n")
    operators = rules_of(machine)
    assert not machine.call(partial(checks.find, traffic)).problems
    booted.run(*program, "-f", "-", stdin=machine.run(*program, "list ruleset").stdout)
    assert not booted.call(partial(checks.find, traffic)).problems
    assert rules_of(booted) == rules_of(machine) != operators
    booted.call(lambda: list(checks.remove(["wm0"])))
    assert rules_of(booted) == operators


@pytest.mark.long
def test_tables_from_a_saved_ruleset_are_taken_over(machine, variants):
    for tables in variants:
        machine.nft("flush ruleset")
        write(machine, tables)
        wanted = chains_and_sets(machine)
        machine.run("nft", "-f", "-", stdin="flush ruleset\n" + machine.nft("list ruleset"))
        assert chains_and_sets(machine) != wanted
        write(machine, tables, ruleset.take_over)
        assert chains_and_sets(machine) == wanted


def test_saved_tables_admit_ssh_from_outside_the_range_to_a_host_with_a_new_address(lab, machine, variants):
    outside = lab.machine("outside")
    lab.wire(machine, "eth1=192.0.2.77/24", outside, "eth0=192.0.2.9/24")
    write(machine, variants[0])
    machine.run("nft", "-f", "-", stdin="flush ruleset\n" + machine.nft("list ruleset"))
    assert outside.reaches("192.0.2.77", 22)


def test_a_table_that_was_never_declared_is_removed_unless_an_earlier_agent_left_it(machine):
    earlier, unused = (f"{claims.PREFIX}{name}" for name in ("earlier", "unused"))
    machine.nft(f"table inet {earlier}")

    async def main():
        async with asyncio.TaskGroup() as group:
            running = [
                group.create_task(NftTableGuard(claims.OwnTable(name, ""), kernel=HostKernel()).run())
                for name in (earlier, unused)
            ]
            await until(lambda: is_watched(machine))
            machine.nft(f"add chain inet {earlier} one; table inet {unused}-a")
            await until(lambda: ruleset.tables() == [earlier])
            for task in running:
                task.cancel()

    machine.call_async(main)


def is_watched(machine):
    """Return whether a netfilter socket has joined the group for changes of nftables."""
    sockets = (line.split() for line in machine.run("cat", "/proc/net/netlink").stdout.splitlines())
    return any(protocol == "12" and groups == "00000040" for _, protocol, _, groups, *_ in sockets)
