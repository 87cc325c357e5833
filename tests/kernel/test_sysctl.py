"""Host settings are changed in a real network namespace, which has its own copy of net/."""

import socket
import struct
from contextlib import suppress
from ipaddress import IPv6Address

import pytest

from tests.toolkit.agent import file_of
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import run_remedy
from weavemesh.linux.sysctl import Change, Settings

pytestmark = pytest.mark.root


@pytest.fixture
def one_pass(machine):
    """A function that makes one pass over the settings of a new namespace with the interface eth0."""

    def run(task):
        def work():
            settings = Settings()
            task(settings)
            return settings

        return machine.call(work)

    machine.ip("link", "add", "eth0", "type", "veth", "peer", "eth1")
    run(lambda settings: [settings.ensure(f"net/ipv6/conf/{name}/accept_ra", "1") for name in ("eth0", "eth1")])
    run(lambda settings: settings.ensure("net/ipv4/ip_forward", "0"))
    run(lambda settings: settings.ensure("net/ipv6/conf/all/forwarding", "0"))
    return run


def read(one_pass, key):
    values = []
    one_pass(lambda settings: values.append(settings.read(key)))
    return values[0]


def test_forwarding_is_enabled_and_router_advertisements_are_still_accepted(one_pass):
    first = one_pass(Settings.prepare_host)
    assert first.problems == []
    assert Change("net.ipv4.ip_forward", "0", "1") in first.changed
    assert first.changed[-1].name == "net.ipv6.conf.all.forwarding", "not before advertisements are kept"
    assert read(one_pass, "net/ipv6/conf/eth0/accept_ra") == "2"
    again = one_pass(Settings.prepare_host)
    assert (again.changed, again.problems) == ([], [])


def test_an_interface_that_appears_later_gets_an_address_from_a_router_advertisement(one_pass, machine):
    one_pass(Settings.prepare_host)
    machine.ip("link", "add", "plugged", "type", "veth", "peer", "router")
    machine.ip("address", "add", "fe80::1/64", "dev", "router", "nodad")
    for name in ("plugged", "router"):
        machine.ip("link", "set", name, "up")
    # The advertisement has one option: a /64 for autoconfiguration that is valid for an hour (RFC 4861, 4.2 and 4.6.2).
    advertisement = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 0, 0, 0)
    advertisement += struct.pack("!BBBBIII", 3, 4, 64, 0xC0, 3600, 3600, 0) + IPv6Address("2001:db8:7::").packed

    def advertise():
        with suppress(OSError), socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as router:
            router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            router.sendto(advertisement, ("ff02::1", 0, 0, socket.if_nametoindex("router")))

    def has_address():
        machine.call(advertise)
        return "2001:db8:7:" in machine.run("ip", "-6", "address", "show", "dev", "plugged").stdout

    wait_until(has_address, what="an address from the advertised prefix")


def test_an_interface_that_ignores_router_advertisements_still_ignores_them(one_pass):
    one_pass(lambda settings: settings.ensure("net/ipv6/conf/eth0/accept_ra", "0"))
    one_pass(Settings.prepare_host)
    assert read(one_pass, "net/ipv6/conf/eth0/accept_ra") == "0"


@pytest.mark.parametrize(
    ("everywhere", "here", "afterwards"),
    [("1", "0", "2"), ("0", "1", "2"), ("1", "2", "2"), ("0", "0", "0"), ("2", "1", "1")],
)
def test_a_strict_reverse_path_filter_becomes_loose(one_pass, everywhere, here, afterwards):
    one_pass(lambda settings: settings.ensure("net/ipv4/conf/all/rp_filter", everywhere))
    one_pass(lambda settings: settings.ensure("net/ipv4/conf/eth0/rp_filter", here))
    one_pass(lambda settings: settings.prepare_interface("eth0"))
    assert read(one_pass, "net/ipv4/conf/eth0/rp_filter") == afterwards


def test_ipv6_is_enabled_on_the_device(one_pass):
    one_pass(lambda settings: settings.ensure("net/ipv6/conf/eth0/disable_ipv6", "1"))
    settings = one_pass(lambda settings: settings.enable_ipv6("eth0"))
    assert Change("net.ipv6.conf.eth0.disable_ipv6", "1", "0") in settings.changed
    assert settings.has_ipv6()


def test_a_setting_that_cannot_be_changed_is_reported_with_a_remedy(one_pass):
    outcome = []
    settings = one_pass(lambda settings: outcome.append(settings.ensure("net/ipv4/ip_forward", "nonsense")))
    assert outcome == [False]
    assert settings.changed == []
    assert [(problem.code, problem.subject) for problem in settings.problems] == [
        ("sysctl-failed", "net.ipv4.ip_forward")
    ]
    assert read(one_pass, "net/ipv4/ip_forward") == "0"


@pytest.mark.parametrize("interface", ["wmlan", "wmlan.100"])
def test_the_remedy_changes_a_setting_of_an_interface(pair, interface):
    one, _ = pair
    one.ip("link", "add", interface, "type", "bridge")
    one.run("sh", "-ec", "mkdir /run/read-only; mount --bind -o ro /proc/sys /run/read-only")

    def refused():
        settings = Settings(root=file_of(one, "/run/read-only"))
        settings.ensure(f"net/ipv6/conf/{interface}/accept_ra", "2")
        return settings.problems

    (problem,) = one.call(refused)
    run_remedy(one, problem)
    assert not one.call(refused)


def test_a_setting_that_does_not_exist_is_no_failure(one_pass):
    settings = one_pass(lambda settings: settings.ensure("net/ipv4/no_such_setting", "1"))
    assert (settings.changed, settings.problems) == ([], [])


def test_the_number_of_tracked_connections_is_read(tmp_path):
    assert Settings(root=tmp_path).conntrack() is None
    folder = tmp_path / "net" / "netfilter"
    folder.mkdir(parents=True)
    for name, value in (("count", "17\n"), ("max", "262144\n")):
        (folder / f"nf_conntrack_{name}").write_text(value)
    assert Settings(root=tmp_path).conntrack() == (17, 262_144)
