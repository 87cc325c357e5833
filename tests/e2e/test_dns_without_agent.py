"""While neither an agent nor its stand-in runs, the host's resolver answers containers, and names of the mesh wait."""

import shutil
import socket
from contextlib import contextmanager

import dns.exception
import dns.message
import dns.query
import dns.reversename
import pytest

from tests.toolkit.agent import file_of, kill_agent, kill_stand_in, share_secret, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.resolved import prepared, resolved

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("dnsmasq") is None, reason="needs dnsmasq: apt-get install dnsmasq-base"),
]

AGENT, UPSTREAM, ANSWER = "169.254.1.1", "192.0.2.2", "192.0.2.80"
LOG = "/run/questions"
POLICIES = f"""
policies:
  only-dns: {{for: app=web, out: [{{to: {AGENT}, ports: [udp/53, tcp/53]}}]}}
  only-domains: {{for: app=shop, out: [{{to: "domain:example.com"}}]}}
  closed: {{for: app=closed, out: none}}
"""


@contextmanager
def resolver(machine, address):
    """It has an address for each name, and logs the questions."""
    options = ("--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--log-queries", f"--log-facility={LOG}")
    listen = ("--bind-interfaces", f"--listen-address={address}")
    with running(
        machine.start("dnsmasq", "--keep-in-foreground", "--user=root", *options, *listen, f"--address=/#/{ANSWER}")
    ):
        wait_until(lambda: machine.run("ss", "-Hltn", f"src {address}:53").stdout, what="dnsmasq")
        yield


def name_resolvers(host, *addresses):
    host.run("rm", "-f", "/etc/resolv.conf")
    host.write_file("/etc/resolv.conf", "".join(f"nameserver {address}\n" for address in addresses), mode=0o644)


def wait_for_rules(host, address):
    listed = ("nft", "list", "table", "inet", "weavemesh-fallback")
    wait_until(lambda: address in host.run(*listed, check=False).stdout, what=f"rules for {address}")


def ask(pod, name, *, transport=dns.query.udp, seconds=20, **options):
    """The addresses. None if there is no answer."""
    query = dns.message.make_query(name, "PTR" if name.endswith("arpa.") else "A", use_edns=0)
    try:
        response = pod.call(lambda: transport(query, AGENT, timeout=seconds, **options))
    except dns.exception.Timeout:
        return None
    return [str(record) for rrset in response.answer for record in rrset]


def assert_finds(pod, name, address):
    for transport in (dns.query.udp, dns.query.tcp):
        assert ask(pod, name, transport=transport) == [address], transport


@pytest.mark.parametrize(("address", "ending"), [(UPSTREAM, "kill"), ("127.0.0.1", "stop")])
def test_resolver_of_the_host_answers_until_the_agent_is_back(pair, address, ending):
    host, other = pair
    place = other if address == UPSTREAM else host
    name_resolvers(host, address)
    host.write_file("/etc/policies.yaml", POLICIES)
    with resolver(place, address):
        host.weavemesh("up")
        host.weavemesh("policy", "apply", "/etc/policies.yaml")
        (web, addresses), (shop, _), (closed, _) = map(host.add_container, ("web", "shop", "closed"))
        free = host.add_pod("free")
        wait_for_rules(host, address)
        with web.call(lambda: socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)) as staying:
            staying.setblocking(False)
            assert ask(web, "web.mesh.internal", sock=staying) == addresses[:1]
            kill_agent(host) if ending == "kill" else host.weavemesh("stop")
            kill_stand_in(host)

            assert ask(web, "example.com", sock=staying) == [ANSWER]
            wait_until(lambda: ask(shop, "example.com", seconds=1), what="an answer that nobody holds")
            for pod in (web, shop, free):
                assert_finds(pod, "internal.example.com", ANSWER)
            assert ask(closed, "secret.example.com", seconds=0.3) is None

            long = ".".join(["secret" * 10] * 3)
            names = ["secret", "secret" * 10, "secret.Mesh.INTERNAL", f"{long}.mesh.internal"]
            names += [f"{long}.{'x' * 55}.mesh.internal", *(str(dns.reversename.from_address(ip)) for ip in addresses)]
            for name in names:
                assert ask(web, name, sock=staying, seconds=0.1) is None, name
                assert ask(free, name, transport=dns.query.tcp, seconds=0.1) is None, name
            free.run("sh", "-c", "echo 0 >/proc/sys/net/ipv4/tcp_timestamps")
            assert ask(free, "secret", transport=dns.query.tcp, seconds=0.1) is None
            assert_finds(free, "last.example.com", ANSWER)
            wait_until(lambda: file_of(place, LOG).read_text().count("query[A] last.") == 2, what="the log")
            assert not [word for word in ("secret", "arpa") if word in file_of(place, LOG).read_text()]

            host.weavemesh("up")
            assert ask(web, "web.mesh.internal", sock=staying) == addresses[:1]
        assert_finds(web, "web", addresses[0])
        wait_until_well(host)
    host.weavemesh("stop")
    rules = host.nft("list table inet weavemesh-fallback")
    host.nft("delete table inet weavemesh-fallback")
    host.run("nft", "-f", "-", stdin=rules)
    assert host.nft("list table inet weavemesh-fallback") == rules
    host.weavemesh("down")
    assert "weavemesh" not in host.nft("list tables")


@pytest.mark.long
def test_rules_follow_the_resolver_that_answers(lab):
    host, other = lab.lan("one", "other")
    share_secret(host)
    name_resolvers(host, "192.0.2.1", UPSTREAM)
    with resolver(other, UPSTREAM), prepared(host):
        host.weavemesh("up")
        pod = host.add_pod("web")
        wait_for_rules(host, "192.0.2.1")
        assert ask(pod, "example.com") == [ANSWER]
        wait_for_rules(host, UPSTREAM)
        name_resolvers(host, "127.0.0.1")
        ask(pod, "other.example.com", seconds=0.1)
        wait_for_rules(host, "127.0.0.1")
        with resolved(host, f"DNS={UPSTREAM}"):
            name_resolvers(host, "127.0.0.53")
            assert ask(pod, "www.example.com") == [ANSWER]
            wait_for_rules(host, UPSTREAM)
            kill_agent(host)
            kill_stand_in(host)
            assert_finds(pod, "api.example.com", ANSWER)
