"""Tests that only genuine responses to a pod's queries are trusted, regardless of TCP segmentation."""

import random

import dns.message
import dns.rrset
import pytest
from msgspec.structs import replace

from tests.toolkit.changing_dns import question, record, response, responses, with_length
from weavemesh.policy.domains import lookups
from weavemesh.policy.domains.lookups import Lookups
from weavemesh.policy.domains.packet import SYN, Packet

POD, RESOLVER, PORT, DNS = bytes([10, 32, 0, 2]), bytes([192, 0, 2, 53]), b"\x80\x00", b"\x00\x35"
FIRST = (1 << 32) - 50
"""Initial sequence number, chosen so that the sequence numbers wrap around."""


def query(number):
    return Packet(POD, RESOLVER, PORT, DNS, question(f"{number}.example.com"), False)


def reply(number):
    return Packet(RESOLVER, POD, DNS, PORT, responses(query(number).content)[0], False)


def segment(offset, content=b"", flags=0):
    return Packet(RESOLVER, POD, DNS, PORT, content, False, (FIRST + 1 + offset) % (1 << 32), flags)


def read(pod, packet, *, is_held=True):
    answers, verdict = pod.answered(packet, 0, is_held=is_held)
    return [answer.name for answer in answers], verdict


@pytest.fixture
def pod():
    """Return the lookup state of a pod with an open TCP connection to the resolver."""
    pod = Lookups()
    assert read(pod, segment(-1, flags=SYN)) == ([], "accept")
    return pod


def test_a_datagram_counts_once_and_only_after_its_question(pod):
    assert read(pod, reply(1)) == ([], "accept")
    pod.asked(query(1), 0)
    for false in (reply(2), replace(reply(1), source=POD), replace(reply(1), destination_port=b"\x80\x01")):
        assert read(pod, false) == ([], "accept")
    assert read(pod, reply(1)) == (["1.example.com"], "accept")
    assert read(pod, reply(1)) == ([], "accept")


def test_the_oldest_questions_and_names_make_room(pod, monkeypatch):
    monkeypatch.setattr(lookups, "QUESTIONS_MAX", 2 * lookups.NAMES_MAX)
    numbers = range(lookups.QUESTIONS_MAX + 1)
    for number in numbers:
        pod.asked(query(number), 0)
    assert [number for number in numbers if not read(pod, reply(number))[0]] == [0]
    assert [seen.name for seen in pod.names.values()] == [f"{n}.example.com" for n in numbers[-lookups.NAMES_MAX :]]


@pytest.mark.parametrize("seed", range(50))
def test_no_byte_passes_before_its_answer_is_read_in_any_order_of_segments(pod, seed):
    chance = random.Random(seed)
    messages = [with_length(reply(number).content) for number in range(10)]
    stream, passed, names = b"".join(messages), 0, []
    while passed < len(stream):
        start = max(0, passed + chance.choice((0, 0, -chance.randrange(60), chance.randrange(1, 60))))
        content = stream[start : start + chance.randrange(1, 150)]
        completed, verdict = read(pod, segment(start, content))
        assert verdict == ("drop" if content and start > passed else "accept")
        if content and verdict == "accept":
            passed = max(passed, start + len(content))
        names += completed
        assert len(names) == passed // len(messages[0])
    assert names == [f"{number}.example.com" for number in range(10)]


def test_a_message_inside_a_record_does_not_count(pod):
    inner = with_length(reply(1).content)
    outer = with_length(response(question("other.org"), [record(b"\xc0\x0c", 16, inner)]))
    start = len(outer) - len(inner)
    assert read(pod, segment(0, outer[:start])) == read(pod, segment(start, inner)) == ([], "accept")


def test_a_connection_with_an_unknown_beginning_is_reset_once():
    pod, data = Lookups(), segment(0, with_length(reply(1).content))
    assert read(pod, data, is_held=False) == read(pod, segment(0)) == ([], "accept")
    assert [read(pod, data) for _ in range(2)] == [([], "reset"), ([], "accept")]


def test_a_connection_whose_gap_stays_is_reset(pod):
    verdicts = [read(pod, segment(100, b"later"))[1] for _ in range(lookups.OUT_OF_ORDER_MAX)]
    assert verdicts == [*["drop"] * (lookups.OUT_OF_ORDER_MAX - 1), "reset"]


def test_a_repeated_syn_keeps_the_place_in_the_connection(pod):
    content = with_length(reply(1).content)
    read(pod, segment(0, content[:9]))
    read(pod, segment(-1, flags=SYN))
    assert read(pod, segment(9, content[9:])) == (["1.example.com"], "accept")


def look_up(pod, name, *records, at):
    """Simulate a lookup that returns these records, and return the names to which its addresses are attributed."""
    asked = dns.message.make_query(name, "A")
    answer = dns.message.make_response(asked)
    for owner, ttl_s, kind, value in map(str.split, records):
        answer.answer.append(dns.rrset.from_text(owner, int(ttl_s), "IN", kind, value))
    pod.asked(Packet(POD, RESOLVER, PORT, DNS, asked.to_wire(), False), at)
    answers, _ = pod.answered(Packet(RESOLVER, POD, DNS, PORT, answer.to_wire(), False), at, is_held=True)
    return [answer.name for answer in answers]


def test_a_target_counts_for_its_alias_while_the_cname_lives(pod):
    address = "c.net. 2 A 192.0.2.1"
    assert look_up(pod, "a.com", "a.com. 300 CNAME b.org.", "b.org. 900 CNAME c.net.", address, at=0) == ["a.com"]
    assert look_up(pod, "c.net", address, at=299) == ["c.net", "a.com"]
    assert look_up(Lookups(), "c.net", address, at=299) == ["c.net"]
    assert look_up(pod, "c.net", address, at=310) == ["c.net"]


def test_a_chain_counts_that_the_pod_follows_step_by_step(pod):
    assert look_up(pod, "a.com", "a.com. 300 CNAME b.org.", "x.com. 300 CNAME c.net.", at=0) == []
    assert look_up(pod, "b.org", "b.org. 900 CNAME c.net.", at=100) == []
    assert look_up(pod, "c.net", "c.net. 2 A 192.0.2.1", at=200) == ["c.net", "a.com", "b.org"]
    assert look_up(pod, "c.net", "c.net. 2 A 192.0.2.1", at=400) == ["c.net", "b.org"]


def test_the_oldest_aliases_and_targets_make_room(pod, monkeypatch):
    monkeypatch.setattr(lookups, "TARGETS_MAX", 64)
    names = [f"{number}.com" for number in range(lookups.ALIASES_MAX + 1)]
    for name in names:
        look_up(pod, name, f"{name}. 300 CNAME c.net.", at=0)
    assert look_up(pod, "c.net", "c.net. 2 A 192.0.2.1", at=0) == ["c.net", *names[1:]]
    for number in range(lookups.TARGETS_MAX):
        look_up(pod, "a.com", f"a.com. 300 CNAME {number}.net.", at=0)
    assert look_up(pod, "c.net", "c.net. 2 A 192.0.2.1", at=0) == ["c.net"]
