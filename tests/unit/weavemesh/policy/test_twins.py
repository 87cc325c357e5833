"""In the short form, an IPv4 network also stands for the IPv6 addresses of its containers."""

from ipaddress import ip_address, ip_network

import pytest

from weavemesh.containers.multicast.egress import Egress
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry
from weavemesh.policy.advice import rule_to_add
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.family_gaps import family_gaps
from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies
from weavemesh.policy.twins import networks_of, with_twins

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
JOB = Entry(ip_address("10.32.0.9"), "job", "container")
ADDRESSES = {
    "db4": "10.32.0.6",
    "db6": "fd32::a20:6",
    "web4": "10.32.0.7",
    "web6": "fd32::a20:7",
    "far6": "2001:db8::1",
}
INTERNET = "any !10.0.0.0/8 !172.16.0.0/12 !192.168.0.0/16"


def short(words):
    document = {"for": "any", "in": [{"from": words.split()}], "out": [{"to": words.split()}]}
    return read({"policies": {"job": document}}, is_local=True)[0]


def network_policy(*blocks):
    spec = {"podSelector": {}, "egress": [{"to": [{"ipBlock": block} for block in blocks]}]}
    document = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "job"}}
    return read({**document, "spec": spec}, is_local=True)[0]


def denying(*networks):
    rules = [{"action": "Deny", "to": [{"networks": [network]}]} for network in networks]
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": rules}
    document = {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy"}
    return read({**document, "metadata": {"name": "job"}, "spec": spec}, is_local=True)[0]


def admitted(policy, *, direction="egress", mesh=MESH, subject=JOB):
    policies, own = with_twins(Policies((policy,)), mesh), Endpoint(subject.address, subject, True)
    order = 1 if direction == "egress" else -1
    return " ".join(
        name
        for name, address in ADDRESSES.items()
        if evaluate(policies, *(own, Endpoint(ip_address(address)))[::order], "tcp", 80, direction).allowed
    )


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (INTERNET, "far6"),
        ("any !10.32.0.6", "web4 web6 far6"),
        ("10.32.0.6", "db4 db6"),
        ("0.0.0.0/0", "db4 db6 web4 web6"),
        ("0.0.0.0/0 !10.32.0.0/12", ""),
        ("10.0.0.0/8 !10.32.0.6", "web4 web6"),
        ("10.0.0.0/8 !10.32.0.6 fd00::/8", "web4 web6"),
        ("192.168.0.0/16", ""),
        ("fd32::a20:6", "db6"),
        ("any !fd00::/8", "db4 web4 far6"),
        ("any !fd00::/8 fd00::/8", "db4 db6 web4 web6 far6"),
        ("any !fd32::a20:0/108", "db4 web4 far6"),
        ("any !fd32::a20:6", "db4 web4 web6 far6"),
        ("any !10.0.0.0/8 10.32.0.6", "db4 far6"),
        ("any !10.0.0.0/8 10.32.0.6 fd32::a20:6", "db4 db6 far6"),
    ],
)
def test_a_list_holds_for_both_directions_and_for_devices(words, expected):
    device = Entry(JOB.address, "phone", "container", labels={DEVICE_LABEL: "true"})
    assert admitted(short(words)) == admitted(short(words), direction="ingress") == expected
    assert admitted(short(words), subject=device) == expected


def test_a_chosen_prefix_has_twins_even_if_it_is_public():
    mesh = MESH[0], ip_network("2001:db8::a20:0/108")
    (policy,) = with_twins(Policies((short("any !10.32.0.6 !fc00::/7"),)), mesh).policies
    assert any("2001:db8::a20:6/128" in network.excepted for network in networks_of(policy.egress[0]))


def test_a_list_with_an_exception_in_the_mesh_admits_no_ipv6_until_the_prefix_is_known():
    assert admitted(short("any !10.32.0.6"), mesh=MESH[:1]) == "web4"


def test_a_twin_is_not_the_larger_network_that_an_exception_needs():
    with pytest.raises(PolicyInvalid, match="excludes nothing"):
        short("10.32.0.0/12 !fd32::a20:6")


def test_multicast_skips_an_excepted_member_in_both_families():
    egress = Egress(with_twins(Policies((short("any !10.32.0.6"),)), MESH), JOB)
    members = (Endpoint(ip_address(ADDRESSES[name])) for name in ("db4", "db6", "web4", "web6"))
    assert [*map(bool, egress.allowed(members))] == [False, False, True, True]


def test_the_formats_of_kubernetes_have_no_twins():
    assert admitted(network_policy({"cidr": "10.32.0.0/12"})) == "db4 web4"
    assert admitted(denying("10.32.0.0/12")) == "db6 web6 far6"


@pytest.mark.parametrize(
    ("policy", "remedy"),
    [
        (short(INTERNET), 'add "!fc00::/7" to that list'),
        (
            short("any !192.168.0.0/16"),
            'add "!fc00::/7" to that list, and "fd32::a20:0/108" to the rule so that the mesh stays open',
        ),
        (short("any !fd32::a20:6"), 'add "!10.32.0.6/32" to that list'),
        (short("any !fd00::/8"), 'add "!10.32.0.0/12" to that list'),
        (
            short("0.0.0.0/0 !10.0.0.0/8 10.32.0.6"),
            'add "fd32::a20:6/128" to that rule to allow both families, or remove 10.32.0.6/32 to allow neither',
        ),
        (
            network_policy({"cidr": "0.0.0.0/0", "except": ["10.32.0.6/32"]}, {"cidr": "::/0"}),
            "add fd32::a20:6/128 to the `except` of ::/0",
        ),
        (denying("10.32.0.0/12"), 'add "fd32::a20:0/108" to its `networks`'),
        (denying("10.0.0.0/8", "fd32::a20:0/108"), 'add "fc00::/7" to its `networks`'),
        (denying("169.254.169.254/32"), 'add "fd00:ec2::254/128", "fd20:ce::254/128" to its `networks`'),
        (denying("192.168.0.0/16"), "if these networks have IPv6 too, add their prefixes to its `networks`"),
        (short(f"{INTERNET} !fd00:ec2::254"), 'add "!fc00::/7" to that list'),
    ],
)
def test_a_rule_that_treats_the_families_differently_gets_a_remedy(policy, remedy):
    assert [gap.remedy for gap in family_gaps(policy, MESH)] == [remedy]


@pytest.mark.parametrize(
    "policy",
    [
        *map(short, ("any", "0.0.0.0/0", "::/0", "fd32::a20:6", "any !10.32.0.6", "any !10.32.0.0/12")),
        *map(short, (f"{INTERNET} !fc00::/7", "0.0.0.0/0 !10.0.0.0/8", "any !198.51.100.7", "any !192.168.1.5")),
        short("any !192.168.0.0/16 !fc00::/7 fd32::a20:0/108"),
        network_policy({"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}, {"cidr": "10.32.0.6/32"}),
        denying("10.0.0.0/8", "0.0.0.0/0", "::/0"),
        denying("169.254.169.254/32", "fd00:ec2::254/128"),
        short("any !192.168.1.0/24 !2001:db8:1::/64"),
    ],
)
def test_a_sound_rule_has_no_gap(policy):
    assert [*family_gaps(policy, MESH)] == []


def test_advice_for_a_host_covers_both_of_its_addresses():
    both = ip_address("10.32.0.1"), ip_address("fd32::a20:1")
    host = Endpoint(both[0], Entry(both[0], "host1", "host"), True, mesh_addresses=both)

    def advice(policy):
        subject = Endpoint(JOB.address, JOB, True)
        return rule_to_add(host, subject=subject, policy=policy, direction="egress", port=("tcp", 22))

    assert "for the network 10.32.0.1/32 and tcp/22" in advice(short("app=web"))
    assert "for the networks 10.32.0.1/32, fd32::a20:1/128 and tcp/22" in advice(network_policy({"cidr": "::1/128"}))
