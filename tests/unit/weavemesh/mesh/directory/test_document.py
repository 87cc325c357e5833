"""Tests that a host's document round-trips, and that a document that exceeds a limit is rejected."""

import zlib
from ipaddress import IPv4Address

import msgspec
import pytest
from msgspec.structs import replace

from weavemesh.mesh.directory.document import ENTRIES_MAX, DocumentInvalid, decode, encode, weight
from weavemesh.mesh.directory.model import FIRST_MAX, Entry, NamedPort, container_entry, usable_labels
from weavemesh.mesh.directory.sizes import UNPACKED_BYTES_MAX

FIRST = IPv4Address("10.32.0.1")
LABELS = {"app.kubernetes.io/name": "web", "tier": "frontend"}


def pods(count):
    port = NamedPort("http", "TCP", 8080)
    return tuple(Entry(FIRST + n, f"web-5d78c9869d-{n:05x}", "pod", "shop", LABELS, (port,)) for n in range(count))


def packed(*groups):
    return zlib.compress(msgspec.msgpack.encode(groups))


def test_entries_are_read_back():
    others = (
        Entry(IPv4Address("10.32.1.1"), "host1", "host"),
        Entry(IPv4Address("192.0.2.1"), "printer", "custom"),
        Entry(IPv4Address("10.32.1.2"), "büro", "container", labels={"a": ""}),
    )
    assert decode(encode((*others, *pods(3)))[0]) == (*others, *pods(3))
    assert decode(encode(())[0]) == ()


def test_pods_of_a_deployment_need_few_bytes():
    assert len(encode(pods(10))[0]) < 300
    assert len(encode(pods(ENTRIES_MAX))[0]) < 16 * 1024


def test_entries_that_do_not_fit_are_left_out():
    content, count = encode(pods(ENTRIES_MAX + 9))
    assert len(decode(content)) == count == ENTRIES_MAX
    large = [replace(pod, labels={f"label{n}": f"{n:0250}"}) for n, pod in enumerate(pods(ENTRIES_MAX))]
    content, count = encode(large)
    assert decode(content) == tuple(large[:count]) and 500 < count < ENTRIES_MAX


def test_kinds_and_fields_of_a_later_release_are_ignored():
    later = ("machine", "", {}, (), [(1, "vm")], {}, (), True, True, (), "more")
    known = ("container", "", {}, (), [(int(FIRST), "web")], {}, (), True, True, (), "more")
    assert decode(packed(later, known)) == (Entry(FIRST, "web", "container"),)


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"garbage",
        encode(pods(3))[0][:-1],
        zlib.compress(bytes(UNPACKED_BYTES_MAX + 1)),
        packed(("container", "", {}, (), [(n, "web") for n in range(ENTRIES_MAX + 1)])),
        packed(("container", "", {str(n): "" for n in range(FIRST_MAX + 1)}, (), [(1, "web")])),
        packed(("container", "", {}, (), [(n, "web") for n in range(1000)], {str(n): "" for n in range(200)})),
        packed(("container", "", {}, (), [(1, "x" * 254)])),
        packed(("container", "", {}, (), [(1, "")])),
        packed(("container", "", {}, (), [(1, "web; run `reboot`")])),
        packed(("pod", "a b", {}, (), [(1, "web")])),
        packed(("container", "", {}, (), [(2**32, "web")])),
        packed(("container", "", {}, [("http", "TCP", 65536)], [(1, "web")])),
    ],
)
def test_what_exceeds_a_limit_is_refused(content):
    with pytest.raises(DocumentInvalid):
        decode(content)


@pytest.mark.parametrize(
    ("display_name", "kind", "namespace", "name"),
    [
        ("shop/web-1", "pod", "shop", "web-1"),
        ("web", "container", "", "web"),
        ("web/web", "container", "", "web"),
        ("/run/netns/web", "container", "", "/run/netns/web"),
        ("my web\n", "container", "", "my-web"),
        ("x" * 999, "container", "", "x" * 253),
        (f"{'n' * 999}/{'x' * 999}", "pod", "n" * 253, "x" * 253),
    ],
)
def test_title_says_whether_it_is_a_pod(display_name, kind, namespace, name):
    assert container_entry(FIRST, display_name, LABELS) == Entry(FIRST, name, kind, namespace, LABELS)


def test_any_number_of_labels_and_ports_is_read_back():
    labels = usable_labels({f"label{n:03}": "x" * n for n in range(300)})
    pod = replace(pods(1)[0], labels=labels, ports=tuple(NamedPort(f"p{n}", "TCP", n) for n in range(1, 300)))
    assert len(labels) == 300 and decode(encode([pod])[0]) == (pod,)


def test_an_entry_that_is_too_large_does_not_displace_others():
    large, *others = pods(9)
    content, count = encode([replace(large, labels={f"{n:060}": "" for n in range(9000)}), *others])
    assert (decode(content), count) == (tuple(others), 8)


@pytest.mark.parametrize(
    "unpacked",
    [
        b"\x91\x95\xa1\xff\xa0\x80\x90\x90",
        b"\x91\x9a\xa3pod\xa0\x80\x90\x90\x80\x90\xc3\xc3" + b"\x91" * 200_000 + b"\0",
    ],
    ids=["no UTF-8", "deeply nested"],
)
def test_any_bytes_are_refused_and_have_a_weight(unpacked):
    with pytest.raises(DocumentInvalid):
        decode(zlib.compress(unpacked))
    assert weight(zlib.compress(unpacked)) > 0 and weight(unpacked) >= len(unpacked)


def test_weight_follows_what_a_document_inflates_to():
    assert weight(encode(pods(110))[0]) < 5 * 1024
    members, labels = [(1, "a")] * ENTRIES_MAX, dict.fromkeys(map(str, range(128)), "")
    assert weight(packed(("pod", "", {}, (), members))) > 20 * 1024
    assert weight(packed(("pod", "", {}, (), members, labels))) > 36 * 1024
    assert weight(packed(("pod", "", {}, (), members[:1], {}, [("", "", 1)] * 60_000))) > 100 * 1024


def test_custom_names_do_not_displace_a_container():
    names = [Entry(IPv4Address("192.0.2.9"), f"name{number}", "custom") for number in range(ENTRIES_MAX)]
    container = Entry(IPv4Address("10.32.0.7"), "db", "container", labels={"app": "db"})
    content, count = encode([*names, container])
    assert count == ENTRIES_MAX
    assert container in decode(content)
