"""What a pod has looked up stays allowed, whatever happens to the agent, the kernel's rules and the policy.

`tests/kernel/test_domain_sets.py` has the hours, with a clock of its own.
"""

import socket
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial

import pytest

from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import kill_agent, logged_internal_errors, share_secret
from tests.toolkit.changing_dns import address, first_packet_passes, look_up
from tests.toolkit.lab import Lab, Machine, Pod, wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PORT = 8443


@dataclass
class Site:
    host: Machine
    pay: Pod
    resolver: str
    server: socket.socket
    stack: ExitStack

    def allow(self, *domains):
        to = ", ".join(f'"domain:{domain}"' for domain in domains)
        self.host.apply_policy(f"policies: {{pay: {{for: app=pay, out: [{{to: [{to}]}}]}}}}")

    def look_up(self, name, version=4):
        (found,) = dns.addresses_in(self.pay.call(lambda: look_up(self.resolver, name, version)))
        return found

    def connect(self, target):
        """Both ends of a connection."""
        client = self.stack.enter_context(self.pay.call(lambda: socket.create_connection((target, PORT), 30)))
        server = self.stack.enter_context(self.server.accept()[0])
        server.settimeout(30)
        return client, server

    def is_denied(self, target):
        return not self.pay.call(lambda: first_packet_passes(target, seconds=0.2))

    def denied(self):
        return self.host.status()["policy"]["denied_egress"]


@pytest.fixture(scope="module")
def site():
    with Lab() as lab, ExitStack() as stack:
        host, internet = lab.lan("host", "internet")
        resolvers = dns.connect_to_internet(internet, host)
        # Responses to untranslated queries get lost. Without a route, the resolver would end with an error.
        internet.ip("route", "add", "10.32.0.0/12", "dev", "eth0")
        stack.enter_context(dns.resolver(internet, *resolvers))
        listen = partial(socket.create_server, ("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
        server = stack.enter_context(internet.call(listen))
        server.settimeout(30)
        share_secret(host)
        host.weavemesh("up")
        yield Site(host, host.add_container("pay")[0], resolvers[0], server, stack)
        assert not logged_internal_errors(host)


def talk(pool):
    for client, server in pool:
        for sender, receiver in ((client, server), (server, client)):
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"


@pytest.mark.long
def test_a_pool_outlives_its_ttl_and_changes_of_the_policy_without_a_denied_packet(site):
    site.allow("*.example.com")
    before, started = site.denied(), time.monotonic()
    targets = [site.look_up("1000-next.example.com", version) for version in 5 * (4, 6)]
    pool = [site.connect(target) for target in targets]
    while time.monotonic() < started + dns.TTL_S + 1:
        for domains in (["1000-next.example.com"], ["*.example.com", "example.org"]):
            site.allow(*domains)
            site.look_up("1000-next.example.com")
            talk(pool)
    talk([site.connect(target) for target in targets])
    assert site.denied() == before


def test_a_domain_that_leaves_the_policy_is_closed_and_is_known_when_it_comes_back(site):
    site.allow("*.example.com", "*.example.org")
    target = site.look_up("2000.example.org")
    site.allow("*.example.com")
    assert site.is_denied(target)
    site.host.weavemesh("policy", "delete", "pay")
    site.allow("*.example.org")
    talk([site.connect(target)])


def test_addresses_survive_a_kill_right_after_the_look_up_and_a_flush(site):
    site.allow("*.example.com")
    pool = [site.connect(site.look_up("3000.example.com"))]
    targets = [site.look_up("3001.example.com", version) for version in (4, 6)]
    kill_agent(site.host)
    talk([*pool, *map(site.connect, targets)])
    site.host.nft("flush ruleset")  # only the file has the addresses now
    site.host.weavemesh("up")
    wait_until(lambda: site.is_denied(address(3002)), what="the rules")
    talk([*pool, *map(site.connect, targets)])

    site.host.nft("flush ruleset")
    wait_until(lambda: "weavemesh-policy" in site.host.nft("list tables"), what="the rules")
    wait_until(lambda: "weavemesh-pods" in site.host.nft("list tables"), what="the source NAT")
    talk([*pool, *map(site.connect, targets)])
    assert site.is_denied(address(3002))


def test_an_address_that_no_agent_has_seen_is_denied_until_the_next_look_up(site):
    site.host.weavemesh("policy", "delete", "pay", check=False)
    client, server = site.connect(address(4000))
    site.allow("*.example.com")
    before = site.denied()
    client.sendall(b"x")
    wait_until(lambda: site.denied() > before, what="the denial")
    site.look_up("4000.example.com")
    assert server.recv(1) == b"x", "the connection goes on"


def test_a_flow_that_begins_without_the_tables_works_when_they_are_back(site):
    site.host.weavemesh("policy", "delete", "pay", check=False)
    kill_agent(site.host)
    site.host.nft("flush ruleset; table inet wm-firewall { chain input { ct state invalid drop; }; }")
    with site.pay.call(lambda: dns.connected(site.resolver, seconds=0.2)) as flow:

        def is_answered():
            with suppress(TimeoutError):
                return dns.exchange(flow, dns.question("1.example.com"))

        assert not is_answered()
        site.host.weavemesh("up")
        wait_until(is_answered, what="a response", seconds=30)


def test_an_address_of_the_mesh_is_denied_when_another_container_gets_it(site):
    site.allow("db.mesh.internal")
    _, addresses = site.host.add_container("db")
    for version in (4, 6):
        site.pay.call(partial(look_up, "169.254.1.1", "db.mesh.internal", version))
    assert site.pay.call(lambda: all(map(first_packet_passes, addresses)))
    site.host.weavemesh("detach", "db")
    site.host.add_netns("stranger")
    site.host.weavemesh("attach", "stranger", "--address", addresses[0])
    assert site.host.answers(addresses[0])
    wait_until(lambda: all(map(site.is_denied, addresses)), what="the denial", seconds=10)
    kill_agent(site.host)
    site.host.weavemesh("up")
    site.allow("db.mesh.internal", "example.org")
    assert all(map(site.is_denied, addresses))
