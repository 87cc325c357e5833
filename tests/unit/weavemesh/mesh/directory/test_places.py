"""Tests how the location of a host is derived from the data that it publishes."""

from msgspec.structs import replace

from tests.unit.weavemesh.sample_views import summary
from weavemesh.mesh.directory.places import LABELS_MAX, OTHER, OWN_NAT, UNKNOWN, Places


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


def test_hosts_with_a_one_to_one_nat_each_are_in_their_private_network():
    def machine(private, public, *, seen_inside=True, **fields):
        seen = (f"{public}:6783", f"{private}:6783")[: 1 + seen_inside]
        return replace(summary(endpoints=(f"{private}:6783",)), seen_as=seen, **fields)

    hosts = {
        "a": machine("172.21.0.11", "203.0.113.11"),
        "b": machine("172.21.7.13", "203.0.113.13"),
        "node": machine("172.22.0.2", "203.0.113.2", seen_inside=False, node="uid/n", advertised=("203.0.113.2:6783",)),
        "laptop": machine("172.21.0.12", "198.51.100.1", seen_inside=False),
        "on-vpn": machine("100.64.0.1", "198.51.100.2", on_vpns=("100.64.0.1:6783",)),
    }
    assert places(hosts) == {
        "a": "private network 172.21.0.0/16",
        "b": "private network 172.21.0.0/16",
        "node": "private network 172.22.0.0/16",
        "laptop": OWN_NAT,
        "on-vpn": OWN_NAT,
    }


def test_claimed_place_has_no_line_break():
    assert places({"a": replace(summary(), place="eu\n")}) == {"a": "eu"}


def test_only_the_largest_places_of_proven_hosts_are_labels_in_whatever_order_they_are_known():
    hosts = {f"h{number}": replace(summary(), place=f"zone-{number:03}") for number in range(100)}
    hosts |= {"twin": hosts["h99"], "x": summary(), "y": summary()}
    found, backwards = Places(hosts), Places(dict(reversed(hosts.items())))
    assert len({found.label(name) for name in hosts}) == LABELS_MAX + 1
    assert all(found.label(name) == backwards.label(name) for name in hosts)
    labels = [found.label(name) for name in ("h0", "h99", "h50", "x", "unproven")]
    assert labels == ["zone-000", "zone-099", OTHER, UNKNOWN, OTHER]
