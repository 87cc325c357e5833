"""A new agent takes over a table without knowing its content, and no packet notices."""

import socket
import threading
from ipaddress import IPv4Address

import pytest

from weavemesh.linux.nftables import frames
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset as nftables

pytestmark = pytest.mark.root

NAME = "weavemesh-test"


def table(*addresses, name="wanted", priority=0):
    """Lets only packets to these addresses pass `lo`. The many lookups make each take long."""
    wanted = nft.set_of(name, nft.IPV4_ADDR, map(IPv4Address, addresses))
    rules = 300 * ((nft.no(frames.address_in("daddr", 4, name)), nft.DROP),)
    rules += (frames.mark_vmap("marks"),), (nft.DROP,)
    marks = nft.Map("marks", (nft.MARK,), nft.VERDICT, {(0,): nft.ACCEPT})
    chains = nft.Chain("in", ((nft.jump(name),),), "ingress", priority, device="lo"), nft.Chain(name, rules)
    return nft.Table(NAME, chains, (wanted, marks), family="netdev")


def handle_of_table(machine):
    return machine.nft("-a", "list ruleset").splitlines()[0]


@pytest.mark.parametrize(
    ("before", "stays"),
    [(table("127.0.0.2"), True), (table("127.0.0.1", name="other"), True), (table("127.0.0.1", priority=5), False)],
)
def test_the_table_is_as_declared_whatever_was_there(machine, before, stays):
    wanted = table("127.0.0.1")
    machine.call_async(lambda: nftables.take_over(wanted))
    shown = machine.nft("list ruleset")
    machine.call_async(lambda: nftables.apply(before))
    handle = handle_of_table(machine)
    machine.call_async(lambda: nftables.take_over(wanted))
    assert sorted(machine.nft("list ruleset").splitlines()) == sorted(shown.splitlines())
    assert handle_of_table(machine) == handle or not stays


@pytest.mark.parametrize(
    ("before", "wanted", "stays"),
    [
        (("input", -10), ("input", -10), True),
        (("input", -10), ("output", -10), False),
        (("input", -10), (None, 0), False),
        ((None, 0), ("input", 0), False),
    ],
)
def test_a_chain_gets_the_declared_hook(machine, before, wanted, stays):
    before, wanted = (nft.Table(NAME, (nft.Chain("one", ((nft.ACCEPT,),), *hook),)) for hook in (before, wanted))
    machine.call_async(lambda: nftables.apply(wanted))
    shown = machine.nft("list ruleset")
    machine.call_async(lambda: nftables.apply(before))
    handle = handle_of_table(machine)
    machine.call_async(lambda: nftables.take_over(wanted))
    assert machine.nft("list ruleset") == shown
    assert (handle_of_table(machine) == handle) == stays


def test_no_packet_is_lost(machine):
    wanted, is_over, lost = table("127.0.0.1"), threading.Event(), []
    machine.call_async(lambda: nftables.apply(wanted))

    def keep_sending():
        while not is_over.is_set() and not lost:
            echo.sendto(b"?", echo.getsockname())
            try:
                echo.recv(1)
            except TimeoutError:
                lost.append(True)

    async def take_over():
        for _ in range(50):
            await nftables.take_over(wanted)

    with machine.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as echo:
        echo.bind(("127.0.0.1", 0))
        echo.settimeout(10)
        sending = threading.Thread(target=keep_sending)
        sending.start()
        try:
            machine.call_async(take_over)
        finally:
            is_over.set()
            sending.join()
    assert not lost
