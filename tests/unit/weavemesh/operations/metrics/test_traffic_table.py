"""Each packet in a tunnel is counted once, for the namespace of the local pod and the place of the other side."""

from ipaddress import ip_address, ip_network

import pytest

from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.linux.nftables import counters
from weavemesh.linux.nftables.counters import CounterNames, Labels, labels_of, name_of
from weavemesh.operations.metrics.traffic_table import FarSide, table

ENDS = {
    "pod": ("10.32.0.2", "fd32::a20:2"),
    "host": ("10.32.0.1", "fd32::a20:1"),
    "east": ("10.40.0.2", "fd32::a28:2"),
    "west": ("10.41.0.2", "fd32::a29:2"),
    "new": ("10.42.0.2", "fd32::a2a:2"),
    "outside": ("192.0.2.7", "2001:db8::7"),
}
FAR = FarSide({ip_network(address): place for place in ("east", "west") for address in ENDS[place]}, outside={})
SHOP = dict.fromkeys(map(ip_address, ENDS["pod"]), "shop")


def counted(counting, *way):
    packet = Packet(*way)
    assert verdict(packet, counting) == "accept"
    return [" ".join(labels_of(name)) for name in packet.counted]


@pytest.mark.parametrize(
    ("way", "expected"),
    [
        ("wmv1 pod wm0 east", ["sent shop east"]),
        ("wm0 west wmv1 pod", ["received shop west"]),
        ("wmv1 pod wm0 new", ["sent shop other places"]),
        ("- host wm0 west", ["sent (host) west"]),
        ("wm0 east - host", ["received (host) east"]),
        ("eth0 outside wm0 east", ["sent (host) east"]),
        ("wm0 east wm0 west", ["received (host) east", "sent (host) west"]),
        ("wmv1 pod eth0 outside", []),
        ("wmv1 pod - host", []),
    ],
)
def test_who_is_charged(way, expected):
    counting, (iif, source, oif, destination) = table(FAR, SHOP, tunnel="wm0", names=CounterNames()), way.split()
    for family in (0, 1):
        assert counted(counting, iif, ENDS[source][family], oif, ENDS[destination][family]) == expected


def test_blocks_of_any_size_and_the_longest_other_prefix_decide_the_place():
    blocks = {
        "10.40.0.0/13": "large",
        "10.36.1.0/24": "small",
        "fd32::a28:0/109": "large",
        "fd32::a24:100/120": "small",
    }
    outside = {"0.0.0.0/0": "exit", "172.22.0.0/16": "gateway", "172.22.0.12/32": "node"}
    blocks, outside = ({ip_network(text): place for text, place in texts.items()} for texts in (blocks, outside))
    counting = table(FarSide(blocks, outside=outside), {}, tunnel="wm0", names=CounterNames())
    for network, place in (blocks | outside).items():
        for address in (network[0], network[-1]):
            assert counted(counting, "-", ENDS["host"][address.version == 6], "wm0", str(address)) == [
                f"sent (host) {place}"
            ]
    assert counted(counting, "-", ENDS["host"][1], "wm0", "fd32::a24:200") == ["sent (host) other places"]


def test_namespaces_beyond_the_limit_are_counted_as_other_and_displace_nobody(monkeypatch):
    before = table(FAR, SHOP, tunnel="wm0", names=CounterNames())
    monkeypatch.setattr(counters, "COUNTERS_MAX", len(before.counters))
    crowd = {ip_address("10.32.1.0") + number: f"a{number}" for number in range(50)}
    after = table(FAR, crowd | SHOP, tunnel="wm0", names=CounterNames(before.counters))
    assert len(after.counters) == len(before.counters) + 2
    assert counted(after, "wmv1", "10.32.0.2", "wm0", "10.40.0.2") == ["sent shop east"]
    assert counted(after, "wmv1", "10.32.1.7", "wm0", "10.40.0.2") == ["sent (other) (other)"]


@pytest.mark.parametrize("text", ["a_20b", "a b", "a/b", "~%", 'é"\n', ""])
def test_labels_are_read_back_from_a_name(text):
    assert labels_of(name_of(Labels("sent", text, text))) == ("sent", text, text)


@pytest.mark.parametrize("start", ["", "a", "aa"])
def test_long_labels_are_cut_and_stay_apart(start):
    names = {name_of(Labels("received", *[f"{start}{',' * 300}{end}"] * 2)) for end in "ab"}
    assert len({labels_of(name) for name in names}) == 2
    assert all(len(name) <= 255 and "%" not in "".join(labels_of(name)) for name in names)
