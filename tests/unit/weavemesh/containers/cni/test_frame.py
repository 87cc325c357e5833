import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.weavemesh.containers.cni.fakes import encode_call
from weavemesh.containers.cni import frame

names = st.text(st.characters(codec="ascii", categories=["Lu"]), min_size=1)
values = st.text(st.characters(codec="utf-8", exclude_characters="\0"))


@given(variables=st.dictionaries(names, values), stdin=st.binary())
def test_request_is_decoded(variables, stdin):
    encoded = encode_call(variables, stdin, flags=3)
    assert frame.request_bytes(encoded[: frame.REQUEST_HEADER.size]) == len(encoded)
    call = frame.decode_request(encoded, [5, 6])
    assert (call.environment, call.stdin, call.own_netns_fd, call.netns_fd) == (variables, stdin, 5, 6)


@pytest.mark.parametrize(
    ("flags", "descriptors", "own", "pod"), [(0, [], None, None), (1, [5], 5, None), (2, [6], None, 6)]
)
def test_flags_say_which_descriptors_were_sent(flags, descriptors, own, pod):
    call = frame.decode_request(encode_call({}, b"", flags=flags), descriptors)
    assert (call.own_netns_fd, call.netns_fd) == (own, pod)


@pytest.mark.parametrize(("flags", "descriptors"), [(0, [5]), (3, [5]), (3, []), (1, [5, 6]), (4, [5]), (16, [])])
def test_wrong_number_of_descriptors_is_refused(flags, descriptors):
    with pytest.raises(frame.FrameError):
        frame.decode_request(encode_call({}, b"", flags=flags), descriptors)


def test_flag_marks_the_ipam_plugin():
    assert frame.decode_request(encode_call({}, b"", flags=4), []).is_ipam
    assert frame.decode_request(encode_call({}, b"", flags=6), [7]).netns_fd == 7
    assert not frame.decode_request(encode_call({}, b"", flags=2), [7]).is_ipam


def test_request_and_answer_survive_encoding():
    call = frame.decode_request(frame.encode_request({"CNI_COMMAND": "ADD", "CNI_ARGS": "A=1;B=2"}, b"{}"), [7])
    assert (call.environment, call.stdin, call.netns_fd) == ({"CNI_COMMAND": "ADD", "CNI_ARGS": "A=1;B=2"}, b"{}", 7)
    answer = frame.Answer(3, b"hello")
    encoded = answer.encode()
    assert frame.decode_answer(encoded) == answer
    assert all(frame.decode_answer(encoded[:size]) is None for size in range(len(encoded)))
    with pytest.raises(frame.FrameError):
        frame.decode_answer(b"HTTP/1.1 400 Bad Request")


@given(garbage=st.binary(), magic=st.sampled_from([b"", b"WMC1"]))
def test_random_bytes_raise_only_frame_errors(garbage, magic):
    encoded = magic + garbage
    try:
        frame.decode_request(encoded, [])
    except frame.FrameError:
        return
    assert frame.request_bytes(encoded) == len(encoded)


def test_variables_with_invalid_utf8_are_accepted():
    block = b"A=\xff\xfe\0B\0C=1"
    encoded = struct.pack(">4sIII", b"WMC1", 0, len(block), 0) + block
    assert frame.decode_request(encoded, []).environment == {"A": "\ufffd\ufffd", "B": "", "C": "1"}


@pytest.mark.parametrize(
    ("environment_bytes", "stdin_bytes"), [(frame.ENVIRONMENT_BYTES_MAX, 0), (0, frame.STDIN_BYTES_MAX)]
)
def test_sizes_are_limited(environment_bytes, stdin_bytes):
    assert frame.request_bytes(struct.pack(">4sIII", b"WMC1", 0, environment_bytes, stdin_bytes)) > 2**16
    over = (environment_bytes + bool(environment_bytes), stdin_bytes + bool(stdin_bytes))
    with pytest.raises(frame.FrameError, match="too large"):
        frame.request_bytes(struct.pack(">4sIII", b"WMC1", 0, *over))


def test_answer_has_status_and_text():
    assert frame.Answer(1, b"hi", attached="net/c/eth0").encode() == b"WMA1\0\0\0\x01\0\0\0\x02hi"
