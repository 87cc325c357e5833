"""Tests the output of `weavemesh why` and `weavemesh netcheck`."""

import msgspec
import pytest

from tests.unit.weavemesh.sample import A, B, C, peers, sound_report
from weavemesh.base.errors import UserError
from weavemesh.mesh.peers.codes import PROXY_FAILED
from weavemesh.operations.status.explain import _conclusion, netcheck, why
from weavemesh.operations.status.report import PathStatus, SeenStatus


def changed(**fields):
    """Return the report of a healthy mesh, with these fields of the second peer replaced."""
    ours, second, third = peers()
    return msgspec.structs.replace(sound_report(), peers=(ours, msgspec.structs.replace(second, **fields), third))


def with_router(**fields):
    report = sound_report()
    return msgspec.structs.replace(report, router=msgspec.structs.replace(report.router, **fields))


def test_direct_path():
    (sentence,) = why(changed(loss=0.0, path_since_s=60.0), "n1", "n2")
    assert sentence.startswith(f"packets to n2 ({B}) go directly to 192.0.2.2:6783 (in use for ")
    assert "round-trip time" in sentence and "loss 0 %" in sentence
    assert "packets of up to 1232 bytes" in sentence and "not measured" not in sentence
    assert "1420 bytes, not measured yet" in why(sound_report(), "n1", "n3")[0]


def test_relayed_path_has_its_reason():
    report = changed(via=C, why_not_direct="no answer from 192.0.2.2:6783")
    first, second = why(report, "n2", "n1")
    assert f"through the relay n3 ({C}) at 192.0.2.2:6783, which cannot decrypt them" in first
    assert second == "there is no direct path: no answer from 192.0.2.2:6783"


def test_missing_path():
    sentences = why(changed(via=None, tunnel="connecting", reachable=False), "n1", "n2")
    assert sentences[0] == f"no path to n2 ({B}) has been found yet"
    assert any("packets are lost" in sentence for sentence in sentences)
    assert any("its agent is unreachable" in sentence for sentence in sentences)


def test_a_dead_proxy_is_named():
    problem = PROXY_FAILED("no connection to the proxy", remedy="check --proxy")
    report = changed(via=None, tunnel="silent", reachable=False, dial_problem=problem)
    assert str(problem) in why(report, "n1", "n2") and str(problem) in netcheck(report)
    assert str(problem) not in netcheck(changed(dial_problem=problem))


def test_pod_is_explained_by_its_host():
    report = sound_report()
    address = report.peers[1].owned[0].partition("/")[0]
    sentences = why(report, "n1", address)
    assert sentences[0] == f"{address} is on n2"
    assert "do not leave" in why(report, "n2", address)[-1]


def test_paths_between_other_peers_are_as_reported():
    assert "packets go directly" in why(sound_report(), "n2", "n3")[-1]
    told = with_router(indirect=(PathStatus(origin=C, peer=B, relay=A, reason="no UDP answer"),))
    assert why(told, "n2", "n3") == [
        "n3 reports: packets to n2 go through the relay n1; there is no direct path: no UDP answer"
    ]
    lost = with_router(indirect=(PathStatus(origin=C, peer=B, relay=None, reason="no UDP answer"),))
    assert "have no path" in why(lost, "n2", "n3")[0]


@pytest.mark.parametrize("text", ["nobody", "203.0.113.1", "fe80::1"])
def test_unknown_peers_and_addresses_are_refused(text):
    with pytest.raises(UserError):
        why(sound_report(), "n1", text)


@pytest.mark.parametrize(
    ("own", "seen", "conclusion"),
    [
        ("192.0.2.1:6783", {}, "the type of NAT is unknown"),
        ("192.0.2.1:6783", {B: "192.0.2.1:6783", C: "192.0.2.1:6783"}, "not behind a NAT"),
        ("10.0.0.1:6783", {B: "192.0.2.1:20000", C: "192.0.2.1:20000"}, "allows direct paths to most hosts"),
        ("10.0.0.1:6783", {B: "192.0.2.1:20000", C: "192.0.2.1:30000"}, "symmetric NAT"),
        ("10.0.0.1:6783", {B: "10.0.0.1:6783", C: "192.0.2.1:20000"}, "its type is known when a second host"),
        ("10.0.0.1:6783", {B: "100.64.0.7:6783", C: "192.0.2.1:20000"}, "its type is known when a second host"),
        ("[fd00::1]:6783", {B: "[2001:db8::1]:20000", C: "[2001:db8::1]:30000"}, "symmetric NAT"),
        ("10.0.0.1:6783", {B: "192.0.2.1:20000"}, "its type is known when a second host"),
        ("10.0.0.1:6783", {B: "192.0.2.1:20000", C: "[2001:db8::1]:20000"}, "its type is known when a second host"),
    ],
)
def test_type_of_nat(own, seen, conclusion):
    told = tuple(SeenStatus(peer=peer, endpoint=endpoint) for peer, endpoint in seen.items())
    sentences = netcheck(with_router(own_endpoints=(own,), seen_as=told))
    assert any(conclusion in sentence for sentence in sentences)
    for peer, endpoint in seen.items():
        assert any({B: "n2", C: "n3"}.get(peer, peer) in sentence and endpoint in sentence for sentence in sentences)


@pytest.mark.parametrize(("port", "conclusion"), [(20000, "allows direct paths"), (30000, "symmetric NAT")])
def test_host_in_the_same_network_does_not_change_the_type_of_nat(port, conclusion):
    seen = ["10.0.0.1:6783", "192.0.2.1:20000", f"192.0.2.1:{port}"]
    assert conclusion in _conclusion(["10.0.0.1:6783"], seen, peers=3, reached=3)


def test_netcheck_counts_only_peers_that_answer():
    report = changed(tunnel="silent", reachable=False)
    seen = (SeenStatus(peer=B, endpoint="192.0.2.1:6783"),)
    sentences = netcheck(msgspec.structs.replace(report, router=msgspec.structs.replace(report.router, seen_as=seen)))
    assert "1 of 2 hosts are reached directly, 0 through a relay, 1 not at all" in sentences
    assert not any("sees this host at" in sentence or "no host answers" in sentence for sentence in sentences)


def with_offload(userspace_offload, *, node=None):
    ours, *others = peers()
    report = sound_report()
    encryption = msgspec.structs.replace(report.encryption, userspace_offload=userspace_offload)
    ours = msgspec.structs.replace(ours, node=node)
    return msgspec.structs.replace(report, encryption=encryption, peers=(ours, *others))


@pytest.mark.parametrize(
    ("node", "remedy"), [(None, "`ip link del wm0`"), ("uid/n1", "delete this node's pod of weavemesh-wireguard")]
)
def test_netcheck_says_how_to_replace_an_old_wireguard_go(node, remedy):
    *usual, advice = netcheck(with_offload(False, node=node))
    assert "several times as fast" in advice and remedy in advice
    assert usual == netcheck(with_offload(True, node=node)) == netcheck(with_offload(None, node=node))


def test_netcheck_does_not_advise_a_wireguard_go_that_would_lose_packets_to_an_ipv6_peer():
    report = changed(endpoint="[2001:db8::2]:6783")
    with_old_version = msgspec.structs.replace(report, encryption=with_offload(False).encryption)
    assert netcheck(with_old_version) == netcheck(report)


def test_path_to_an_unreachable_peer_is_not_called_direct():
    assert why(changed(reachable=False), "n3", "n2") == [
        (
            f"the path between them is unknown, because n2 ({B}) is unreachable; "
            "if it is down or cut off, packets do not arrive"
        )
    ]
