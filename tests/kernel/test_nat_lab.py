"""The NATs of the test lab have the mapping, filtering and hairpinning of their kind.

The tests use plain UDP sockets, without agents. WEAVEMESH_NAT_MATRIX=all tests all pairs of kinds.
"""

import json
import os
import sys

import pytest

from tests.toolkit.nat import KINDS, PORT, Internet, NatKind, is_direct_possible

CONES: tuple[NatKind, ...] = ("full-cone", "address-restricted", "port-restricted")

_SEND_AND_RECEIVE = """
import json, socket, sys
sent_to, expected = json.loads(sys.argv[1]), int(sys.argv[2])
one = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
one.bind(("0.0.0.0", int(sys.argv[3])))
for address, port in sent_to:
    one.sendto(b"hello", (address, port))
print("ready", flush=True)
received = []
while len(received) < expected:
    received.append(one.recvfrom(100)[1])
print(json.dumps(received))
"""


class UdpProcess:
    """A process with a UDP socket: it sends a packet to each address in `to`, then receives `expect` packets."""

    def __init__(self, machine, to, *, expect, port=PORT):
        arguments = (json.dumps(to), str(expect), str(port))
        self._process = machine.start(sys.executable, "-I", "-c", _SEND_AND_RECEIVE, *arguments, stdout=-1)
        assert self._process.stdout is not None
        self._output = self._process.stdout
        assert self._output.readline() == "ready\n"

    def received(self):
        with self._output:
            output = self._output.read()
        self._process.wait()
        return [(address, port) for address, port in json.loads(output)]


@pytest.fixture
def internet(lab):
    return Internet(lab)


def source_seen_by(receiver, sender, address, *, port):
    """The source of a packet from the sender's PORT, as the receiver sees it at this port of its own."""
    receiving = UdpProcess(receiver, [], expect=1, port=port)
    UdpProcess(sender, [(address, port)], expect=0).received()
    (source,) = receiving.received()
    return source


def source_of_first_packet(sender, receiver, at, *, port=PORT):
    """The source of a packet from this port of the sender. None if it does not reach the receiver's PORT."""
    receiving = UdpProcess(receiver, [], expect=1)
    UdpProcess(sender, [at], expect=0, port=port).received()
    # The receiver then sends a packet to itself, which comes first only if the other one was dropped.
    UdpProcess(receiver, [("127.0.0.1", PORT)], expect=0, port=PORT + 1).received()
    (source,) = receiving.received()
    return None if source[0] == "127.0.0.1" else source


def passes(sender, receiver, at, *, port):
    """True if a packet from this port of the sender reaches the receiver's PORT at its outside address."""
    return source_of_first_packet(sender, receiver, at, port=port) is not None


@pytest.mark.parametrize("kind", CONES)
def test_a_cone_nat_uses_one_port_for_all_destinations(internet, kind):
    first, second = internet.public("first"), internet.public("second")
    site = internet.site("nat", kind)
    host = internet.host("host", site)
    expected = (site.address, site.outside_port(host))
    assert expected[1] != PORT
    for receiver, port in ((first, 7000), (first, 7001), (second, 7000)):
        assert source_seen_by(receiver, host, internet.address(receiver), port=port) == expected


def test_a_symmetric_nat_uses_another_port_for_each_destination(internet):
    first, second = internet.public("first"), internet.public("second")
    host = internet.behind("host", "symmetric")
    seen = {
        source_seen_by(receiver, host, internet.address(receiver), port=port)
        for receiver, port in ((first, 7000), (first, 7001), (second, 7000))
    }
    assert len({address for address, _ in seen}) == 1
    assert len({port for _, port in seen}) == 3
    # The same destination sees the same port again.
    again = source_seen_by(first, host, internet.address(first), port=7000)
    assert again in seen


FILTERING: dict[NatKind, tuple[bool, bool, bool]] = {
    "full-cone": (True, True, True),
    "address-restricted": (False, True, True),
    "port-restricted": (False, False, True),
    "symmetric": (False, False, True),
}
"""Whether packets pass from an unknown host; from another port of a contacted host; from a contacted port."""


@pytest.mark.long
@pytest.mark.parametrize("kind", FILTERING)
def test_each_kind_filters_by_its_rules(internet, kind):
    contacted, unknown_host = internet.public("contacted"), internet.public("unknown")
    host = internet.behind("host", kind)
    at = source_seen_by(contacted, host, internet.address(contacted), port=7000)
    passed = (
        passes(unknown_host, host, at, port=7000),
        passes(contacted, host, at, port=7001),
        passes(contacted, host, at, port=7000),
    )
    assert passed == FILTERING[kind]


def test_a_packet_from_an_unknown_port_does_not_change_the_mapping(internet):
    contacted = internet.public("contacted")
    site = internet.site("nat", "port-restricted")
    host = internet.host("host", site)
    at = (site.address, site.outside_port(host))
    assert not passes(contacted, host, at, port=7000)
    assert source_seen_by(contacted, host, internet.address(contacted), port=7000) == at


def test_a_double_nat_has_the_outer_address_and_accepts_only_replies(internet):
    contacted = internet.public("contacted")
    outer = internet.site("outer", "port-restricted")
    inner = internet.site("inner", "port-restricted", behind=outer)
    host = internet.host("host", inner)
    at = source_seen_by(contacted, host, internet.address(contacted), port=7000)
    assert at[0] == outer.address
    assert passes(contacted, host, at, port=7000)
    assert not passes(contacted, host, at, port=7001)


@pytest.mark.parametrize("hairpin", [True, False])
def test_hairpinning(internet, hairpin):
    site = internet.site("nat", "full-cone", hairpin=hairpin)
    one, other = internet.host("one", site), internet.host("other", site)
    at = (site.address, site.outside_port(other))
    assert source_of_first_packet(one, other, at) == ((site.address, site.outside_port(one)) if hairpin else None)


def test_hosts_behind_one_nat_reach_each_other_inside(internet):
    site = internet.site("nat", "symmetric")
    one, other = internet.host("one", site), internet.host("other", site)
    source = source_seen_by(other, one, site.inside_address(other), port=7000)
    assert source == (site.inside_address(one), PORT)


def test_packets_can_be_blocked_in_one_direction(internet):
    one, other = internet.public("one"), internet.public("other")
    a, b = internet.address(one), internet.address(other)
    internet.block(a, b)
    assert not passes(one, other, (b, PORT), port=7000)
    assert passes(other, one, (a, PORT), port=7000)
    internet.unblock(a, b)
    assert passes(one, other, (b, PORT), port=7000)


def test_a_host_can_be_cut_off_from_all_but_one(internet):
    isolated, contacted, unknown_host = (internet.public(name) for name in ("isolated", "contacted", "unknown"))
    internet.isolate(internet.address(isolated), allowed=[internet.address(contacted)])
    assert passes(isolated, contacted, (internet.address(contacted), PORT), port=7000)
    assert passes(contacted, isolated, (internet.address(isolated), PORT), port=7000)
    assert not passes(isolated, unknown_host, (internet.address(unknown_host), PORT), port=7000)
    assert not passes(unknown_host, isolated, (internet.address(isolated), PORT), port=7000)


ALL = [(one, other) for index, one in enumerate(KINDS) for other in KINDS[index:]]
HARD = [pair for pair in ALL if not {"none", "full-cone"} & set(pair)]
PAIRS = ALL if os.environ.get("WEAVEMESH_NAT_MATRIX") == "all" else HARD


@pytest.mark.long
@pytest.mark.parametrize(("one", "other"), PAIRS, ids=[f"{one}+{other}" for one, other in PAIRS])
def test_hole_punching_works_for_exactly_the_expected_pairs(internet, one, other):
    """Both hosts send to the address at which a third host sees the other, and to each source of received packets."""
    third = internet.public("third")
    a, b = internet.behind("a", one), internet.behind("b", other)
    seen_a = source_seen_by(third, a, internet.address(third), port=7000)
    seen_b = source_seen_by(third, b, internet.address(third), port=7000)
    possible = is_direct_possible(one, other)
    assert punch(a, seen_b, b, seen_a, seconds=60 if possible else 2) == possible


_PUNCH = """
import socket, sys, time
one = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
one.bind(("0.0.0.0", int(sys.argv[3])))
one.settimeout(0.1)
targets, got = {(sys.argv[1], int(sys.argv[2]))}, False
end = time.monotonic() + float(sys.argv[4])
while time.monotonic() < end:
    for target in targets:
        one.sendto(b"pong" if got else b"ping", target)
    try:
        content, source = one.recvfrom(100)
    except TimeoutError:
        continue
    got, targets = True, targets | {source}
    if content == b"pong":
        one.sendto(b"pong", source)
        sys.exit(0)
sys.exit(1)
"""


def punch(one, seen_one, other, seen_other, *, seconds):
    arguments = [(one, seen_one), (other, seen_other)]
    processes = [
        machine.start(sys.executable, "-I", "-c", _PUNCH, address, str(port), str(PORT), str(seconds))
        for machine, (address, port) in arguments
    ]
    results = [process.wait() == 0 for process in processes]
    assert results[0] == results[1]
    return results[0]


def test_a_site_knows_the_inside_addresses_of_its_hosts(internet):
    site = internet.site("nat", "port-restricted")
    host = internet.host("host", site)
    assert f"{site.inside_address(host)}/24" in host.ip("address", "show", "dev", "wan")
