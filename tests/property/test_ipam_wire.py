"""Messages of `ipam_crdt` survive encoding, and invalid data raises only RemoteViolation."""

from contextlib import suppress
from string import ascii_letters, digits

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from ipam_crdt import Owner, RemoteViolation, wire
from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.ring import DONORS_MAX, Ownership, OwnershipMap, Ring, smallest_length
from ipam_crdt.types import OWNER_LENGTH_MAX
from ipam_crdt.wire import SECONDS_MAX

UNIVERSE = Block(0x0A20_0000, 12)

names = st.text(ascii_letters + digits, min_size=1, max_size=OWNER_LENGTH_MAX).map(Owner)
seconds = st.integers(0, SECONDS_MAX - 1)
addresses = st.integers(UNIVERSE.start, UNIVERSE.end - 1)
blocks = st.builds(
    lambda address, length: Block(address, ADDRESS_BITS).widened(length),
    addresses,
    st.integers(UNIVERSE.length, smallest_length(UNIVERSE)),
)
ownerships = st.lists(st.tuples(blocks, st.builds(Ownership, seconds, names)), max_size=8).map(OwnershipMap)
ring_ids = st.binary(min_size=16, max_size=16)
statements = st.builds(
    wire.Statement,
    ring_ids,
    ownerships,
    seconds,
    st.integers(1, wire.LEASE_S_MAX),
    st.lists(names, max_size=3).map(tuple),
    st.lists(names, max_size=3).map(tuple),
    clock=st.none() | st.tuples(seconds, st.integers(1 - SECONDS_MAX, SECONDS_MAX - 1)),
)
numbers = st.integers(0, wire.REQUEST_NUMBERS - 1)
messages = st.one_of(
    st.builds(
        lambda ring_id, address, subnet, number: wire.Request(ring_id, address, subnet.start, subnet.length, number),
        ring_ids,
        st.none() | addresses,
        blocks,
        numbers,
    ),
    st.builds(wire.Deny, ring_ids, st.none() | addresses, st.sampled_from(wire.DenyReason), numbers),
)


@given(statements)
def test_statement_round_trip(statement):
    heard = wire.decode_statement(wire.encode_statement(statement), UNIVERSE)
    assert [*heard.blocks] == [*statement.blocks]
    assert msgspec.structs.replace(heard, blocks=statement.blocks) == statement


@given(messages)
def test_message_round_trip(message):
    assert wire.decode_message(wire.encode_message(message), UNIVERSE) == message


@given(ring_ids, ownerships)
def test_ring_round_trip(ring_id, entries):
    ring = Ring(ring_id, UNIVERSE, [(UNIVERSE, Ownership(1, Owner("anne"))), *entries])
    heard, universe = wire.decode_ring(wire.encode_ring(ring, UNIVERSE))
    assert heard is not None and ([*heard], heard.ring_id, universe) == ([*ring], ring_id, UNIVERSE)
    assert heard.check() == [] and [*heard.donors] == [*ring.donors]


@given(st.lists(st.tuples(blocks, st.sampled_from(["anne", "bert", "carl"]).map(Owner)), max_size=20))
def test_each_owner_has_few_donors_and_is_not_among_them(transfers):
    ring = Ring.create(bytes(16), UNIVERSE, (Owner("first"),))
    for version, (block, owner) in enumerate(transfers, start=2):
        ring.put(block, Ownership(version, owner))
        assert (*sorted(ring.donors_by_owner()),) == ring.owners()
    for owner, donors in ring.donors_by_owner().items():
        assert owner not in donors and len({*donors}) == len(donors) <= DONORS_MAX


def decode_anything(payload):
    with suppress(RemoteViolation):
        ring, universe = wire.decode_ring(payload)
        assert universe.is_aligned and (ring is None or ring.check() == [])
    with suppress(RemoteViolation):
        assert wire.decode_statement(payload, UNIVERSE).blocks.check() == []
    with suppress(RemoteViolation):
        wire.decode_message(payload, UNIVERSE)


@given(st.sampled_from([b"", wire.RING_FORMAT, wire.STATEMENT_FORMAT, wire.MESSAGE_FORMAT]), st.binary(max_size=200))
def test_random_bytes_raise_only_remote_violation(form, payload):
    decode_anything(form + payload)


@given(st.one_of(statements.map(wire.encode_statement), messages.map(wire.encode_message)), st.data())
def test_damaged_payload_is_valid_or_rejected(payload, data):
    place = data.draw(st.integers(0, len(payload) - 1))
    decode_anything(payload[:place] + data.draw(st.binary(max_size=3)) + payload[place + 1 :])
