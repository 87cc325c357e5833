"""Tests the responses to queries for mesh names and addresses."""

import dns.flags
import dns.message
import dns.rcode
import pytest

from tests.unit.weavemesh.containers.dns.directory import TWO, UNIVERSE, FakeNames, sample_zone
from weavemesh.containers.dns.signed import SignedDns


@pytest.fixture
def names():
    names = FakeNames()
    names.add("db", "10.32.0.10")
    names.add("db", "10.32.0.11", on=TWO)
    names.add("cache.shop", "10.32.0.12", kind="custom")
    names.add("printer", "192.0.2.9", kind="custom")
    return names


def ask(zone, name, kind="A"):
    response = zone.answer(dns.message.make_query(name, kind), UNIVERSE[9])
    assert response is not None
    return dns.message.from_wire(response.to_wire())


def records(zone, name, kind="A"):
    return sorted(str(record) for rrset in ask(zone, name, kind).answer for record in rrset)


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("db.mesh.internal", "A", ["10.32.0.10", "10.32.0.11"]),
        ("DB.Mesh.Internal", "A", ["10.32.0.10", "10.32.0.11"]),
        ("web1.mesh.internal", "A", ["10.32.0.1"]),
        ("cache.shop.mesh.internal", "A", ["10.32.0.12"]),
        ("printer.mesh.internal", "A", ["192.0.2.9"]),
        ("printer.mesh.internal", "AAAA", []),
        ("10.0.32.10.in-addr.arpa", "PTR", ["db.mesh.internal."]),
        ("a.0.0.0.0.2.a.0." + "0." * 22 + "d.f.ip6.arpa", "PTR", ["db.mesh.internal."]),
    ],
)
def test_name_or_address_is_found(names, name, kind, expected):
    assert records(sample_zone(names), name, kind) == expected


@pytest.mark.parametrize("name", ["nothing.mesh.internal", "db.web3.mesh.internal", "99.0.32.10.in-addr.arpa"])
def test_unknown_name_does_not_exist(names, name):
    response = ask(sample_zone(names), name, "PTR" if name.endswith("arpa") else "A")
    assert response.rcode() == dns.rcode.NXDOMAIN
    assert [rrset.ttl for rrset in response.authority] == [1]


def test_known_name_has_no_records_of_other_types(names):
    response = ask(sample_zone(names), "db.mesh.internal", "MX")
    assert (response.rcode(), response.answer) == (dns.rcode.NOERROR, [])


@pytest.mark.parametrize("name", ["example.com", "mesh.internal.example.com", "9.2.0.192.in-addr.arpa", "in-addr.arpa"])
def test_other_names_are_not_of_the_mesh(names, name):
    assert sample_zone(names).answer(dns.message.make_query(name, "PTR"), UNIVERSE[9]) is None


def test_only_the_apex_has_an_soa_record(names):
    zone = sample_zone(names)
    assert records(zone, "Mesh.Internal", "SOA")[0].lower().startswith("mesh.internal. hostmaster.mesh.internal. ")
    for response in (ask(zone, "mesh.internal"), ask(zone, "db.mesh.internal", "SOA")):
        assert (response.rcode(), response.answer) == (dns.rcode.NOERROR, [])
        assert [str(rrset.name) for rrset in response.authority] == ["mesh.internal."]


@pytest.mark.parametrize("name", ["git.example.com", "gone.example.com", "printer"])
def test_a_name_outside_the_domain_does_not_get_its_soa_record(names, name):
    zone = sample_zone(names)
    signed = SignedDns(names={"git.example.com": ("192.0.2.1",), "gone.example.com": ("gone",)})
    zone.signed = signed.within("mesh.internal")
    response = ask(zone, name, "AAAA")
    assert (response.rcode(), response.answer, response.authority) == (dns.rcode.NOERROR, [], [])


def test_another_domain(names):
    assert records(sample_zone(names, domain="weave.local"), "cache.shop.weave.local") == ["10.32.0.12"]


def test_addresses_are_in_random_order(names):
    zone = sample_zone(names)
    assert len({str(ask(zone, "db.mesh.internal").answer[0][0]) for _ in range(100)}) == 2


def test_longest_name(names):
    # Together with the mesh domain, this name has the maximum length of 253 characters.
    longest = ".".join(["a" * 63] * 3 + ["b" * 47])
    names.add(longest, "10.32.0.70")
    names.add(f"{longest}b", "10.32.0.71")
    zone = sample_zone(names)
    assert records(zone, f"{longest}.mesh.internal") == ["10.32.0.70"]
    assert records(zone, "70.0.32.10.in-addr.arpa", "PTR") == [f"{longest}.mesh.internal."]
    assert ask(zone, "71.0.32.10.in-addr.arpa", "PTR").rcode() == dns.rcode.NXDOMAIN


@pytest.mark.parametrize("name", ["evil.example.com.", "a b", "x\\", "ü", "..", "a..b", "\\999"])
def test_reverse_name_is_always_in_the_domain(name):
    names = FakeNames()
    names.add(name, "10.32.0.80")
    for found in records(sample_zone(names), "80.0.32.10.in-addr.arpa", "PTR"):
        assert f".{found}".endswith(".mesh.internal.")


def test_each_response_has_one_ipv6_address_of_the_replicas(names):
    zone = sample_zone(names)
    responses = {tuple(records(zone, "db.mesh.internal", "AAAA")) for _ in range(50)}
    assert responses == {("fd00::a20:a",), ("fd00::a20:b",)}
