"""A container under domain rules loses no lookup to a restart or to a change of nftables.

The clients send each query only once, and wait long. So a lost query is a failure, and a slow machine is none.
"""

import itertools
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event

import pytest

from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import logged_internal_errors
from tests.toolkit.changing_dns import address, first_packet_passes, look_up
from tests.toolkit.lab import Lab, wait_until
from tests.toolkit.multicast import Member
from weavemesh.linux import claims
from weavemesh.linux.netlink import conntrack

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

AGENT, OUTSIDE, OUTSIDE_6, SERVICE = "169.254.1.1", "192.0.2.2", "2001:db8::2", "10.96.0.10"
SERVERS = AGENT, OUTSIDE, OUTSIDE_6, SERVICE
POLICY = 'policies: {pay: {for: app=pay, out: [{to: "domain:*.example.com"}]}}'
KUBE_PROXY = f"""
table ip wm-cluster {{
  chain services {{ type nat hook prerouting priority dstnat; ip daddr {SERVICE} dnat to {OUTSIDE}; }}
}}
"""
OTHER_FIREWALL = "table inet wm-other { chain input { type filter hook input priority 0; }; }"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def site():
    """A host, and its container with domain rules."""
    with Lab() as lab:
        host, internet = lab.lan("host", "internet")
        with dns.resolver(internet, *dns.connect_to_internet(internet, host)):
            dns.set_resolvers(host, OUTSIDE, OUTSIDE_6, SERVICE)
            host.nft(KUBE_PROXY)
            host.weavemesh("up", "--init")
            host.apply_policy(POLICY)
            yield host, host.add_container("pay")[0]
        assert not logged_internal_errors(host)


@contextmanager
def looking_up(pod, *, connects):
    """Keep eight lookups of new names under way at each server. With `connects`, try each address at once."""
    has_ended = Event()

    def keep_asking(server):
        with dns.connected(server) as client:
            while not has_ended.wait(0.02):
                numbers = {next(_numbers) % 20_000 + 1 for _ in range(8)}
                for number in numbers:
                    client.send(dns.question(f"{number}.example.com", ident=number))
                while numbers:
                    numbers.remove(number := int.from_bytes(dns.receive(client)[:2]))
                    assert not connects or first_packet_passes(address(number)), server

    with ThreadPoolExecutor(len(SERVERS)) as pool:
        streams = {server: pool.submit(pod.call, lambda server=server: keep_asking(server)) for server in SERVERS}
        try:
            yield
        finally:
            has_ended.set()
    assert not {server: stream.exception() for server, stream in streams.items() if stream.exception()}


def test_no_lookup_is_lost_when_another_program_checks_its_rules(site):
    host, pay = site
    with looking_up(pay, connects=True):
        for _ in range(40):
            host.run("nft", "--check", OTHER_FIREWALL)


@pytest.mark.long
def test_no_lookup_is_lost_when_multicast_members_leave(site):
    host, pay = site
    viewers = [host.add_container(f"viewer{number}")[0] for number in range(5)]

    def member_chains():
        return host.nft("list chains netdev").count("chain member/")

    with ExitStack() as stack:
        members = [stack.enter_context(Member(viewer, "239.1.1.1")) for viewer in viewers]
        wait_until(lambda: member_chains() == len(members), what="the members")
        with looking_up(pay, connects=True):
            while members:
                members.pop().leave()
                wait_until(lambda: member_chains() == len(members), what="the member's end")


@pytest.mark.parametrize("count", [1, pytest.param(12, marks=pytest.mark.long)])
def test_no_lookup_is_lost_in_a_restart(site, count):
    host, pay = site

    def handles():
        """Those of a table and a chain that a start must not delete even for a moment."""
        listed = host.nft("--handle", "list ruleset").splitlines()
        return [line for line in listed if "weavemesh-fallback {" in line or "chain resent {" in line]

    wait_until(lambda: len(handles()) == 2, what="the tables")
    before = handles()
    with looking_up(pay, connects=False):
        for _ in range(count):
            host.restart_agent()
    assert handles() == before


def test_an_address_from_the_stand_in_is_allowed_once_the_agent_is_back(site):
    host, pay = site
    host.weavemesh("stop")
    for name in ("30000.example.com", "30001.example.org"):
        pay.call(lambda name=name: look_up(AGENT, name))
    assert not pay.call(lambda: first_packet_passes(address(30_000), seconds=0.2))
    host.weavemesh("up")
    wait_until(lambda: pay.call(lambda: first_packet_passes(address(30_000))), what="the address")
    assert not pay.call(lambda: first_packet_passes(address(30_001), seconds=0.2))


def test_a_response_that_only_claims_to_be_the_agents_allows_nothing(site):
    """Not even a program of the host can do that, although its packet reaches the container."""
    host, pay = site
    query = dns.question("30002.example.com")
    with (
        pay.call(lambda: dns.connected(AGENT)) as client,
        host.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as other,
    ):
        client.send(query)
        other.bind((AGENT, 53))
        other.sendto(
            dns.response(query, [dns.record(b"\xc0\x0c", 1, dns.NETWORKS[4][30_003].packed)]), client.getsockname()
        )
        received = {dns.addresses_in(dns.receive(client))[0] for _ in range(2)}
    assert received == {address(30_002), address(30_003)}
    assert pay.call(lambda: first_packet_passes(address(30_002)))
    assert not pay.call(lambda: first_packet_passes(address(30_003), seconds=0.2))


def test_another_programs_packet_with_the_mark_of_a_resent_response_is_tracked(site):
    """Calico and Cilium use the same bits, and NAT does not apply to an untracked packet."""
    host, _ = site
    with host.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, claims.RESENT)
        other.sendto(b"x", (OUTSIDE, 4789))
    assert host.call(lambda: conntrack.connections(lambda connection: connection.port == 4789))
