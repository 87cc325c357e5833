"""A table gains and loses the flags `owner` and `persist`, and neither its content nor any packet notices."""

import asyncio
import re
import socket
import threading
from functools import partial
from ipaddress import IPv4Address

import pytest

from tests.toolkit.sample_tables import INTERFACES, chains_and_sets, samples
from tests.toolkit.small_kernel import needs_table_ownership
from weavemesh.agent import table_ownership
from weavemesh.linux.nftables import ownership, ruleset
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.ruleset import NftablesError

pytestmark = [pytest.mark.root, needs_table_ownership]

NAME = "weavemesh-test"
ALLOWED, DENIED = "127.0.0.1", "127.0.0.2"
# The many lookups make each packet take long.
RULES = 300 * ((nft.no(nft.is_in(nft.DADDR[4], "allowed")), nft.DROP),)
TABLE = nft.Table(
    NAME, (nft.Chain("in", RULES, "input"),), (nft.set_of("allowed", nft.IPV4_ADDR, [IPv4Address(ALLOWED)]),)
)
LOADED_BY_NFT = f"""
table inet {NAME} {{
    set seen {{ type ipv4_addr; flags dynamic, timeout; timeout 1h; elements = {{ 192.0.2.1 }}; }}
    map verdicts {{ type ipv4_addr : verdict; counter; elements = {{ 192.0.2.2 : jump other }}; }}
    chain other {{ tcp dport {{ 1, 3 }} counter packets 7 bytes 700 drop comment "kept"; }}
    chain in {{ type filter hook input priority 5; update @seen {{ ip saddr }}; ip saddr vmap @verdicts; }}
}}
table inet weavemesh-other {{ chain other {{ }}; }}
"""


def is_kept(name):
    return name.startswith(NAME)


def claim():
    ownership.claim(is_kept)


def release():
    ownership.release(is_kept)


@pytest.fixture(autouse=True)
def _released(machine):
    yield
    machine.call(release)


def content(machine):
    return sorted(re.sub(r" # progname.*|\tflags owner.*| expires \w+", "", machine.nft("list ruleset")).split())


def test_the_content_stays_and_only_the_owned_table_survives_a_flush(machine):
    machine.nft(LOADED_BY_NFT)
    before = content(machine)
    for change in (claim, release, claim):
        machine.call(change)
        assert content(machine) == before
        assert ("flags owner" in machine.nft("list ruleset")) == (change is claim)
    machine.nft("flush ruleset")
    assert machine.nft("list tables") == f"table inet {NAME}\n"


def test_each_table_that_the_agent_owns_can_be_copied(machine, caplog):
    """The kernel does not accept everything that it dumps."""
    for name in INTERFACES:
        machine.ip("link", "add", name, "type", "bridge")
    for tables in machine.call_async(samples):
        for table in tables:
            if table_ownership.is_kept(table.name):
                machine.call_async(partial(ruleset.apply, table))
        before = chains_and_sets(machine)
        for change in (ownership.claim, ownership.release):
            machine.call(partial(change, table_ownership.is_kept))
            assert chains_and_sets(machine) == before
    assert not caplog.records and not re.search("^\tflags", machine.nft("list ruleset"), re.MULTILINE)


def test_no_packet_is_lost_or_let_through(machine):
    machine.call_async(lambda: ruleset.apply(TABLE))
    is_over, arrived = threading.Event(), set()

    def keep_sending():
        while not is_over.is_set():
            for address in (DENIED, ALLOWED):
                echo.sendto(address.encode(), (address, echo.getsockname()[1]))
            try:
                arrived.add(echo.recv(100).decode())
            except TimeoutError:
                arrived.add("nothing")

    with machine.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as echo:
        echo.bind(("", 0))
        echo.settimeout(10)
        sending = threading.Thread(target=keep_sending)
        sending.start()
        try:
            for change in 10 * (claim, release):
                machine.call(change)
        finally:
            is_over.set()
            sending.join()
    assert arrived == {ALLOWED}


def test_errors_neither_end_the_ownership_nor_reach_other_transactions(machine):
    # Its errors overflow the socket's receive buffer.
    broken = nft.Table(f"{NAME}-broken", (nft.Chain("one", 2000 * ((nft.jump("nowhere"),),)),))

    async def apply_both():
        outcomes = await asyncio.gather(*map(ruleset.apply, 5 * (broken, TABLE)), return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == 5 * [NftablesError, type(None)]
        assert "No such file" in str(outcomes[0])

    machine.call(claim)
    machine.call_async(apply_both)
    machine.nft("flush ruleset")
    assert machine.nft("list tables") == f"table inet {NAME}\n"


def test_the_interim_copy_of_a_crashed_agent_is_not_replaced_by_its_emptied_original(machine):
    machine.nft(f"table inet {NAME} {{ }}; table inet {NAME}{ownership.INTERIM} {{ chain one {{ drop; }}; }}")
    machine.call(claim)
    machine.call_async(lambda: ruleset.take_over(TABLE))
    assert "drop" in machine.nft(f"list table inet {NAME}{ownership.INTERIM}")
    assert "flags owner" in machine.nft(f"list table inet {NAME}")
