"""Tests how the location of a host is derived from the data that it publishes."""

from msgspec.structs import replace

from tests.unit.weavemesh.sample_views import summary
from weavemesh.operations.status.places import OWN_NAT, Places


def places(summaries):
    found = Places(summaries)
    return {name: place for name, host in summaries.items() if (place := found.of(name, host))}


def test_the_cloud_knows_it_best():
    host = replace(summary(endpoints=("10.0.0.1:6783",)), place="eu-west-1a")
    assert places({"a": host}) == {"a": "eu-west-1a"}


def test_hosts_behind_one_nat_are_one_place():
    home = replace(summary(endpoints=("192.168.0.2:6783",)), seen_as=("203.0.113.9:6783", "192.168.0.2:6783"))
    alone = replace(home, seen_as=("198.51.100.1:6783",))
    found = places({"a": home, "b": replace(home, seen_as=("203.0.113.9:1024",)), "c": alone})
    assert found == {
        "a": "behind the NAT 203.0.113.9",
        "b": "behind the NAT 203.0.113.9",
        "c": "behind NAT",
    }


def test_without_a_nat_the_address_tells_the_network():
    v4, v6 = summary(endpoints=("10.1.2.3:6783", "[2001:db8:1:2::3]:6783")), summary(endpoints=("[fd00:db8:1:2::3]:1",))
    found = places({"a": replace(v4, seen_as=("10.1.2.3:6783",)), "b": v6, "c": summary()})
    assert found == {"a": "private network 10.1.0.0/16", "b": "private network fd00:db8:1::/48"}


def test_hosts_with_public_addresses_are_one_place():
    hosts = {text: summary(endpoints=(text,)) for text in ("198.51.100.1:1", "203.0.113.2:1", "[2001:db8::3]:1")}
    assert places(hosts) == dict.fromkeys(hosts, "on the internet")


def test_unproven_host_does_not_change_the_place_of_another():
    host = replace(summary(endpoints=("192.168.0.2:6783",)), seen_as=("[2001:db8::9]:6783",))
    found = Places({"honest": host})
    assert (found.of("honest", host), found.of("invented", host)) == (OWN_NAT, "behind the NAT 2001:db8::9")
