"""Packets that rules of nftables queue wait for the agent's verdict, and pass if there is no agent."""

import socket

import pytest

from weavemesh.linux.netlink import nfqueue
from weavemesh.linux.netlink.nfqueue import PacketQueue, Verdict
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset

pytestmark = pytest.mark.root

QUEUE, PLACE = 7, ("127.0.0.1", 5000)


@pytest.fixture
def echo(machine):
    """A socket whose datagrams come back to it through the queue."""

    async def make_rule():
        rule = nft.match("udp dport", PLACE[1]), await nfqueue.statement(QUEUE)
        await ruleset.apply(nft.Table("weavemesh-test", (nft.Chain("queued", (rule,), "postrouting"),)))

    try:
        machine.call_async(make_rule)
    except ruleset.NftablesError:
        pytest.skip("needs the kernel module nft_queue or xt_NFQUEUE")
    with machine.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as echo:
        echo.bind(PLACE)
        echo.connect(PLACE)
        echo.settimeout(60)
        yield echo


def test_packets_go_on_in_the_order_of_their_verdicts(machine, echo):
    with machine.call(lambda: PacketQueue(QUEUE)) as queue:
        for content in (b"first", b"dropped", b"last"):
            echo.send(content)
        first, dropped, last = queue.waiting()
        assert first.content.endswith(b"first")
        queue.decide([Verdict(dropped.number, is_accepted=False), Verdict(last.number), Verdict(first.number)])
        assert [echo.recv(9), echo.recv(9)] == [b"last", b"first"]


def test_no_packet_is_lost_before_the_queue_is_opened_or_when_it_is_closed(machine, echo):
    echo.send(b"before")
    with machine.call(lambda: PacketQueue(QUEUE)) as queue:
        echo.send(b"read")
        assert len(queue.waiting()) == 1
        echo.send(b"unread")
    echo.send(b"after")
    assert [echo.recv(9) for _ in range(4)] == [b"before", b"read", b"unread", b"after"]


def test_a_packet_that_the_kernel_has_dropped_from_the_queue_is_reported(machine, echo):
    lost = []
    with machine.call(lambda: PacketQueue(QUEUE, on_lost=lost.append)) as queue:
        echo.send(b"lost")
        machine.nft("table inet wm-other { chain input { type filter hook input priority 0; }; }")
        machine.nft("delete table inet wm-other")
        echo.send(b"kept")
        packets = queue.waiting()
        queue.decide([Verdict(packet.number, copy=packet.content) for packet in packets])
        assert not queue.waiting()
    assert (lost, echo.recv(9)) == ([packets[0].content], b"kept")


@pytest.mark.usefixtures("echo")
def test_a_queue_has_one_listener(machine):
    with machine.call(lambda: PacketQueue(QUEUE)), pytest.raises(OSError, match="not permitted"):
        machine.call(lambda: PacketQueue(QUEUE))
