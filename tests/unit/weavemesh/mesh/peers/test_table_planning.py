"""The endpoints of a peer and their order. Invalid summaries are ignored."""

from ipaddress import IPv4Address, IPv6Address

from msgspec.structs import replace

from gossip import PeerName, Target
from tests.unit.weavemesh.sample_views import OURS, SECRET, THEIRS, summary, view
from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.peers import table
from weavemesh.mesh.peers.summary import Summary, summary_of
from weavemesh.mesh.peers.table import DIAL_ADDRESSES_MAX, dial_addresses, planned_peer


def planned(peer_view):
    said = summary_of(peer_view)
    assert said is not None
    result = planned_peer(
        peer_view, said, own_key=OURS.wireguard_public_key, secrets=AcceptedSecrets(SECRET), chosen=None
    )
    assert result is not None
    return result


def endpoints_of(peer_view):
    return [endpoint.text() for endpoint in planned(peer_view).endpoints]


def test_advertised_endpoints_come_first_then_the_link_then_own_addresses():
    said = summary(advertised=("203.0.113.9:7000",), endpoints=("10.0.0.5:6783", "[2001:db8::5]:6783"))
    assert endpoints_of(view(said.encode(), link_address="198.51.100.7:40112")) == [
        "203.0.113.9:7000",
        "198.51.100.7:6783",
        "10.0.0.5:6783",
        "[2001:db8::5]:6783",
    ]


def test_ipv6_link_gives_an_ipv6_endpoint():
    assert endpoints_of(view(summary().encode(), link_address="[2001:db8::7]:40112")) == ["[2001:db8::7]:6783"]


def test_both_sides_derive_the_same_preshared_key():
    theirs = planned(view(summary().encode()))
    assert theirs.public_key == PublicKey(bytes(THEIRS.wireguard_public_key))
    assert theirs.preshared_key == SECRET.preshared_key(THEIRS.wireguard_public_key, OURS.wireguard_public_key)


def test_peer_without_an_accepted_secret_or_its_own_key_gets_no_tunnel():
    borrowed = replace(summary(), wireguard_proof=OURS.wireguard_proof)
    for secret, said in ((ClusterSecret.generate(), summary()), (SECRET, borrowed)):
        own_key, secrets = OURS.wireguard_public_key, AcceptedSecrets(secret)
        assert planned_peer(view(said.encode()), said, own_key=own_key, secrets=secrets, chosen=None) is None


def test_missing_and_invalid_summaries_are_none():
    assert [summary_of(view(said)) for said in (None, b"\xc1garbage")] == [None, None]


def test_advertised_endpoints_are_dialled_before_own_addresses():
    name = PeerName("x")
    both = summary(advertised=("203.0.113.9:7000",), endpoints=("10.0.0.5:6783", "203.0.113.9:7000")).encode()
    assert dial_addresses(name, both) == (Target("203.0.113.9:7000"), Target("10.0.0.5:6783"))
    many = summary(endpoints=tuple(f"10.0.0.{number}:6783" for number in range(1, 9))).encode()
    assert len(dial_addresses(name, many)) == DIAL_ADDRESSES_MAX
    assert dial_addresses(name, summary().encode()) == ()
    assert dial_addresses(name, b"garbage") == ()


def test_endpoints_are_read_back():
    said = Summary.decode(summary(advertised=("[2001:db8::5]:7000",), endpoints=("10.0.0.5:6783",)).encode())
    assert said.advertised_endpoints() == (Endpoint(IPv6Address("2001:db8::5"), 7000),)
    assert said.own_endpoints() == (Endpoint(IPv4Address("10.0.0.5"), 6783),)


def test_only_some_of_very_many_endpoints_are_used_and_the_link_is_among_them():
    many = tuple(f"203.0.113.{number}:7000" for number in range(96))
    said = replace(summary(), advertised=many[:32], seen_as=many[32:64], endpoints=many[64:])
    used = endpoints_of(view(said.encode(), link_address="198.51.100.7:40112"))
    assert len(used) == table.ENDPOINTS_USED_MAX and "198.51.100.7:6783" in used


def test_ipv6_range_cannot_carry_text():
    assert summary_of(view(replace(summary(), ipv6_range="fd00::/96").encode())) is not None
    assert summary_of(view(replace(summary(), ipv6_range="fd00::%run this/96").encode())) is None
