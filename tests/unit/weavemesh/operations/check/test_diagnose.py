"""Tests how probe results are diagnosed, and the messages with which agents request test pods."""

import pytest

from tests.unit.weavemesh import sample
from weavemesh.base.problem import Problem
from weavemesh.operations.check.diagnose import SMALL_BYTES, OutsideResult, PeerResult, ProbeResult, diagnose
from weavemesh.operations.check.messages import MESSAGE_BYTES_MAX, PodRequest, decode, encode, reply_to

OURS, OTHER, *_ = sample.peers()
LARGE = 1420
ALL = [(version, packet_bytes) for packet_bytes in (SMALL_BYTES, LARGE) for version in (4, 6)]


def checked(*, pods, local=lambda *_: True, host=lambda *_: True, tunnel=True):
    """Return the check report for a scenario in which only the selected probes are answered.

    `pods` selects probes from a local pod to a remote pod, `local` those between local pods, and `host` those from this
    host to a remote pod.
    """
    ours = PeerResult(
        peer=OURS,
        probes=tuple(
            ProbeResult(version=one, packet_bytes=size, from_pod=local(one, size), from_host=True) for one, size in ALL
        ),
    )
    theirs = PeerResult(
        peer=OTHER,
        probes=tuple(
            ProbeResult(
                version=one,
                packet_bytes=size,
                from_pod=pods(one, size),
                from_host=host(one, size),
                passes_tunnel=tunnel,
            )
            for one, size in ALL
        ),
        problems=(Problem(code="unknown", sentence="its forwarding is off", remedy="switch it on"),),
    )
    return diagnose(ours, [theirs], [OutsideResult("192.0.2.7", 53, connected=True)], sample.sound_report())


def never(*_):
    return False


def test_all_answered_is_ok():
    report = checked(pods=lambda *_: True)
    assert report.ok and report.problems == ()
    assert [line.ok for line in report.lines] == [True, True, True]


@pytest.mark.parametrize(
    ("report", "said"),
    [
        (checked(pods=never, local=never), "packets stop on this host"),
        (checked(pods=never, host=never), f"n2 ({sample.B}), which does not forward them to its containers"),
        (checked(pods=never, host=never, tunnel=False), "packets stop between this host and"),
        (checked(pods=never), "stop on this host or on"),
        (
            checked(pods=lambda version, _: version == 4, host=lambda version, _: version == 4),
            "IPv6 packets stop on",
        ),
        (
            checked(pods=lambda _, size: size < LARGE, host=lambda _, size: size < LARGE),
            "packets of 1420 bytes stop on",
        ),
    ],
)
def test_report_says_where_packets_stop_and_has_a_remedy(report, said):
    assert not report.ok
    assert said in report.lines[1].sentence
    assert report.problems and all(problem.remedy for problem in report.problems)


def test_problems_of_the_other_host_are_reported_only_if_packets_stop_there():
    there, here = checked(pods=never, host=never), checked(pods=never, local=never)
    assert ["its forwarding is off" in problem.sentence for problem in there.problems] == [True]
    assert not any("its forwarding is off" in problem.sentence for problem in here.problems)


def test_messages_are_decoded_and_limited():
    request = PodRequest(nonce=7)
    assert decode(encode(request)) == request
    addresses = ()
    answer = reply_to(request, addresses, [Problem(code="unknown", sentence="ä" * 5000, remedy="ö" * 5000)] * 9)
    content = encode(answer)
    assert len(content) <= MESSAGE_BYTES_MAX and decode(content) == answer
    for garbage in (b"", b"\xc1", content[:-1], bytes(MESSAGE_BYTES_MAX + 1)):
        assert decode(garbage) is None
