import msgspec
import pytest

from gossip import SnapshotCorrupt
from gossip.mesh import decode_snapshot


def test_fields_of_a_later_release_are_ignored():
    encoded = msgspec.msgpack.encode({"format": 1, "records": [], "targets": ["h:1"], "future": {}})
    assert decode_snapshot(encoded).targets == ("h:1",)


@pytest.mark.parametrize(
    "encoded",
    [
        b"",
        b"garbage",
        b"\x91" * 3000,
        msgspec.msgpack.encode({"format": 1, "records": [], "targets": ["h:1"]}).replace(b"h:1", b"\xff:1"),
        msgspec.msgpack.encode({"format": 2, "records": [], "targets": []}),
        msgspec.msgpack.encode({"format": 1, "records": [["x"]], "targets": []}),
        msgspec.msgpack.encode({"format": 1, "records": [], "targets": ["h:1"] * 2000}),
    ],
    ids=range(7),
)
def test_invalid_snapshot_is_corrupt(encoded):
    with pytest.raises(SnapshotCorrupt):
        decode_snapshot(encoded)
