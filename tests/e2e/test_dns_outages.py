"""A resolver or an agent that was away leaves no trace in what containers resolve, and `status` blames no bystander."""

import re
import socket
import threading
from contextlib import contextmanager, suppress

import dns.edns
import dns.message
import dns.rrset
import pytest

from tests.toolkit.agent import codes_of, kill_stand_in, share_secret, wait_for_code, wait_until_well
from tests.toolkit.changing_dns import set_resolvers
from tests.toolkit.lab import wait_until
from tests.toolkit.name_server import dnsmasq

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

AGENT, LAN, PUBLIC, NAS = "169.254.1.1", "192.0.2.2", "192.0.2.3", "192.168.1.9"
ROUTER = (f"--address=/nas.home.lan/{NAS}",)
"""Options with which dnsmasq refuses AAAA queries for this name, and all queries for other names."""


@pytest.fixture
def site(lab):
    host, lan, public = lab.lan("host", "lan", "public")
    share_secret(host)
    set_resolvers(host, LAN, PUBLIC)
    host.weavemesh("up")
    pod, _ = host.add_container("web")
    return host, pod, lan, public


@contextmanager
def public_resolver(machine):
    """It knows example.com, denies other names for a day as the root zone does, and gives out cookies as BIND does."""

    def serve():
        with suppress(OSError):
            while (received := server.recvfrom(4096))[0]:
                query = dns.message.from_wire(received[0])
                response, name = dns.message.make_response(query, recursion_available=True), query.question[0].name
                if str(name).endswith("example.com."):
                    response.answer.append(dns.rrset.from_text(name, 0, "IN", "A", "192.0.2.80"))
                else:
                    response.set_rcode(dns.rcode.NXDOMAIN)
                    response.authority.append(dns.rrset.from_text(".", 86400, "IN", "SOA", "a. b. 1 1 1 1 86400"))
                for option in query.get_options(dns.edns.COOKIE):
                    response.use_edns(options=[dns.edns.CookieOption(option.client, bytes(range(16)))])
                server.sendto(response.to_wire(), received[1])

    with machine.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
        server.bind((PUBLIC, 53))
        threading.Thread(target=serve, daemon=True).start()
        yield
        with suppress(OSError):
            server.shutdown(socket.SHUT_RDWR)


def dig(pod, *query):
    return pod.run("dig", f"@{AGENT}", *query).stdout


def fallback_rules(host):
    return host.run("nft", "list", "table", "inet", "weavemesh-fallback", check=False).stdout


def test_name_of_the_lan_resolves_again_when_its_resolver_is_back(site):
    host, pod, lan, public = site
    with public_resolver(public):
        assert "NXDOMAIN" in dig(pod, "nas.home.lan")
        with dnsmasq(lan, LAN, *ROUTER):
            wait_until(lambda: NAS in dig(pod, "nas.home.lan"), what="the name", seconds=60)
        dig(pod, "example.com")
        wait_until(lambda: PUBLIC in fallback_rules(host), what="rules for the second resolver")
        with dnsmasq(lan, LAN, *ROUTER, "--local=/#/"):
            wait_until(lambda: LAN in fallback_rules(host), what="rules for the first resolver")


def test_client_never_loses_a_cookie_in_a_restart_of_the_agent(site):
    """Once c-ares has a cookie, it drops responses without one."""
    host, pod, _, public = site
    set_resolvers(host, PUBLIC)
    with public_resolver(public):
        assert "(good)" in host.run("dig", "+cookie", "example.com").stdout
        assert "COOKIE" not in dig(pod, "+cookie", "example.com")
        wait_until(lambda: PUBLIC in fallback_rules(host), what="rules for the resolver")
        host.weavemesh("stop")
        for name in ("a.example.com", "ab.example.com"):
            response = dig(pod, "+cookie", name)
            assert "192.0.2.80" in response and "COOKIE" not in response
        kill_stand_in(host)
        for name in ("a.example.com", "ab.example.com"):
            response = dig(pod, "+cookie", name)
            assert "192.0.2.80" in response and "COOKIE" not in response

        # The rules miss a request for a cookie that comes with other options, as if they were absent.
        host.nft("flush chain inet weavemesh-fallback cookies")
        (cookie,) = re.findall(r"COOKIE: (\w+)", dig(pod, "+cookie", "example.com"))
        host.weavemesh("up")
        for name in ("example.com", "web.mesh.internal"):
            assert f"COOKIE: {cookie} (good)" in dig(pod, f"+cookie={cookie}", name)


def test_resolver_that_refuses_only_some_queries_is_no_problem(site):
    host, pod, lan, _ = site
    host.weavemesh("admin", "create")
    host.write_file("/run/mesh.yaml", f"resolvers: {{home.lan: {LAN}}}")
    set_resolvers(host, LAN)
    with dnsmasq(lan, LAN, *ROUTER, "--address=/nas.other.lan/192.168.2.9"):
        host.weavemesh("apply", "/run/mesh.yaml")
        wait_until_well(host)
        for _ in range(10):
            for name in ("nas.home.lan", "nas.other.lan"):
                assert "192.168." in dig(pod, name) and "REFUSED" in dig(pod, name, "AAAA")
            assert "REFUSED" in dig(pod, "typo.home.lan")
            pod.run("sleep", "0.5")
            assert codes_of(host) == []
    with dnsmasq(lan, LAN):
        assert "REFUSED" in dig(pod, "nas.home.lan")
        wait_for_code(host, "domain-server-silent")
    with dnsmasq(lan, LAN, *ROUTER):
        wait_until_well(host)
