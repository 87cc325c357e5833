"""The encoding of messages: limits, invalid data, additions of later releases. Round trips are in tests/property."""

from ipaddress import IPv4Network

import msgspec
import pytest

from ipam_crdt import RemoteViolation, wire
from ipam_crdt.block import Block
from ipam_crdt.wire import decode_statement

UNIVERSE = Block.of(IPv4Network("10.0.0.0/16"))
START = UNIVERSE.start
RIGHT: dict[str, object] = {
    "ring_id": bytes(16),
    "written_at": 1_800_000_000,
    "lease_s": 900,
    "successors": ["bert"],
    "gone": ["carl"],
    "names": ["anne"],
    "blocks": [[START, 17, 1, 0]],
}


def statement(**changed):
    return wire.STATEMENT_FORMAT + msgspec.msgpack.encode([*(RIGHT | changed).values()])


def test_additional_elements_of_a_statement_are_ignored():
    assert decode_statement(statement(), UNIVERSE).successors == ("bert",)
    later = statement(
        are_non_members_gone=True, clock=[1_800_000_000, 0], is_ephemeral=False, more="of a later release"
    )
    assert decode_statement(later, UNIVERSE).gone == ("carl",)


@pytest.mark.parametrize(
    "changed",
    [
        {"ring_id": bytes(15)},
        {"written_at": wire.SECONDS_MAX},
        {"lease_s": wire.LEASE_S_MAX + 1},
        {"lease_s": 0},
        {"successors": [""]},
        {"successors": ["x; run `reboot`"]},
        {"successors": ["bert"] * (wire.SUCCESSORS_MAX + 1)},
        {"gone": ["x" * 33]},
        {"gone": ["carl"] * (wire.GONE_MAX + 1)},
        {"names": []},
        {"blocks": [[START, 17, wire.SECONDS_MAX, 0]]},
        {"blocks": [[START + 1, 17, 1, 0]]},
        {"blocks": [[START, 31, 1, 0]]},
        {"blocks": [[START, 15, 1, 0]]},
        {"blocks": [[START, 17, 1, 0], [START, 18, 1, 0]]},
        {"blocks": [[START + number * 4, 30, 1, 0] for number in range(wire.STATEMENT_BLOCKS_MAX + 1)]},
    ],
)
def test_invalid_statement_is_rejected(changed):
    with pytest.raises(RemoteViolation):
        decode_statement(statement(**changed), UNIVERSE)


def test_ring_with_gaps_or_too_large_a_payload_is_rejected():
    with pytest.raises(RemoteViolation, match="gaps"):
        wire.decode_ring(
            wire.RING_FORMAT + msgspec.msgpack.encode([bytes(16), *UNIVERSE, ["anne"], [[START, 17, 1, 0]]])
        )
    with pytest.raises(RemoteViolation, match="bytes"):
        wire.decode_ring(wire.RING_FORMAT + bytes(wire.PAYLOAD_BYTES_MAX))
