"""Firewalls and resolvers of the host: either names are found, or `status` and `check` say why not."""

import json
import shutil
import sys

import pytest

from tests.toolkit.agent import addresses_of, file_of, share_secret, start_mesh, wait_until_well
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.resolved import prepared, resolved

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

AGENT, UPSTREAM = "169.254.1.1", "192.0.2.2"
USUAL = 'iif "lo" accept; ct state established,related accept; meta l4proto { tcp, udp } th dport 6783 accept'


@pytest.fixture(scope="module")
def client(module_lab):
    """A pod on the first of two hosts. Its resolver is a program on the second one."""
    one, other = module_lab.lan("one", "other")
    with running(other.start(sys.executable, str(PROJECT / "tests" / "toolkit" / "dns_upstream.py"), UPSTREAM)):
        share_secret(one, other)
        start_mesh(one, other)
        yield one.add_pod("client")


@pytest.fixture
def host(client):
    """The host of the pod, without problems."""
    host = client.machine
    set_resolv_conf(host, f"nameserver {UPSTREAM}\n".encode())
    wait_until_well(host)
    yield host
    for table in host.nft("list tables").splitlines():
        if "weavemesh" not in table:
            host.nft(f"delete {table}")


def set_resolv_conf(host, content):
    host.run("rm", "-f", "/etc/resolv.conf")
    if content is not None:
        file_of(host, "/etc/resolv.conf").write_bytes(content)


def finds(client, name="one.mesh.internal", transport="+notcp", *, seconds=10):
    asked = client.run("dig", "+short", "+tries=1", f"+time={seconds}", transport, f"@{AGENT}", name, check=False)
    return asked.returncode == 0 and bool(asked.stdout)


def problem_of(host):
    (problem,) = wait_until(lambda: host.status()["own_problems"], what="a problem")
    return problem


def checked(host):
    """The results of `check` for names of the mesh and for others, and its problems."""
    result = host.weavemesh("check", "one", "--json", check=False)
    report = json.loads(result.stdout)
    results = [line["ok"] for line in report["names"]]
    assert result.returncode == (False in results), report
    return results, report["problems"]


def add_chain(host, title, hook, rules):
    family, table, chain = title.split()
    host.nft(f"table {family} {table} {{ chain {chain} {{ type filter hook {hook} priority 0; {rules}; }}; }}")


@pytest.mark.parametrize(
    ("title", "hook", "rules"),
    [
        ("inet filter input", "input", f"policy drop; {USUAL}"),
        ("ip strict in", "input", f"{USUAL}; counter reject"),
        ("ip filter INPUT", "input", f"policy drop; {USUAL}"),
        ("inet filter output", "output", "policy drop; ip daddr 192.0.2.0/24 accept"),
    ],
)
def test_chain_that_drops_questions_is_named_with_a_remedy_that_works(host, client, title, hook, rules):
    add_chain(host, title, hook, rules)
    problem = problem_of(host)
    assert f"the nftables chain {title} drops DNS" in problem["sentence"]
    assert not finds(client, seconds=1)
    if title == "inet filter input":
        assert checked(host) == ([False, None], [problem])
    follow_remedy(host, problem)
    wait_until_well(host)
    assert finds(client) and finds(client, "one.mesh.internal", "+tcp")


@pytest.mark.long
def test_chains_that_accept_what_pods_need_are_no_problem(host, client):
    add_chain(host, "inet filter input", "input", f'policy drop; {USUAL}; iifname "wm*" accept')
    add_chain(host, "inet filter forward", "forward", 'policy drop; iifname "wm*" accept; ct state established accept')
    add_chain(host, "ip6 strict input", "input", "policy drop")
    host.nft("table ip asleep { flags dormant; chain input { type filter hook input priority 0; policy drop; }; }")
    add_chain(host, "ip last input", "input", f"policy drop; {USUAL}")
    assert "ip last input" in problem_of(host)["sentence"], "the only one, after all chains were seen"
    host.nft("delete table ip last")
    wait_until_well(host)
    assert checked(host) == ([True, True], []) and finds(client)


def test_iptables_gets_rules_for_names_and_probes(host, client):
    rules = ["-N closed", "-A closed -j REJECT", "-A INPUT -i eth0 -j ACCEPT", "-A INPUT -j closed"]
    rules += ["-A OUTPUT -o eth0 -j ACCEPT", "-P OUTPUT DROP"]
    host.run("iptables-nft-restore", stdin="\n".join(("*filter", *rules, "COMMIT", "")))
    wait_until(lambda: finds(client, seconds=1), what="a name")
    assert finds(client, "one.mesh.internal", "+tcp")
    assert host.run("iptables-nft", "-S").stdout.count("--dport 6784") == 2
    wait_until_well(host)


def test_check_finds_a_rule_that_drops_only_queries(host):
    host.run("iptables-nft", "-A", "INPUT", "-p", "udp", "-d", "169.254.0.0/16", "-j", "DROP")
    assert checked(host)[0][0] is False


@pytest.mark.long
def test_forward_chain_of_iptables_that_jumps_to_a_final_drop_is_reported(host):
    rules = ["-N closed", "-A closed -j REJECT", "-A FORWARD -m state --state ESTABLISHED -j ACCEPT"]
    host.run("iptables-nft-restore", stdin="\n".join(("*filter", *rules, "-A FORWARD -j closed", "COMMIT", "")))
    problem = problem_of(host)
    assert "ip filter FORWARD" in problem["sentence"] and host.weavemesh("check", "one", check=False).returncode
    follow_remedy(host, problem)
    wait_until_well(host)
    host.weavemesh("check", "one")


@pytest.mark.parametrize(
    ("content", "cause"),
    [(f"nameserver {AGENT}\n", "names only the agent"), ("# nothing\n", "names no resolver"), (None, "is missing")],
)
def test_host_without_a_resolver(host, client, content, cause):
    set_resolv_conf(host, None if content is None else content.encode())
    assert host.status()["ok"] == ("agent" not in cause), "a host without a default route needs no resolver"
    if content is None:
        host.ip("route", "add", "default", "via", UPSTREAM)
    else:
        assert not finds(client, "other.example.com")
    problem = problem_of(host)
    assert f"/etc/resolv.conf {cause}" in problem["sentence"] and "nameserver ADDRESS" in problem["remedy"]
    if content is None:
        host.run("ln", "-s", "/run/nothing", "/etc/resolv.conf")
        assert "is a link to a missing file" in problem_of(host)["sentence"]
        host.ip("route", "delete", "default")
    elif AGENT in content:
        assert checked(host) == ([True, False], [problem])
    set_resolv_conf(host, f"{content or ''}nameserver {UPSTREAM}\n".encode())
    assert host.status()["ok"] and finds(client, "example.com")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_resolv_conf_of_windows_with_a_wrong_line(host, encoding):
    set_resolv_conf(host, f"nameserver {UPSTREAM}\r\nnameserver router\r\nsearch a..b\r\n".encode(encoding))
    assert host.status()["dns"]["upstream"] == [UPSTREAM]


def test_resolver_that_does_not_answer(host, client):
    set_resolv_conf(host, b"nameserver 198.51.100.53\n")
    assert checked(host) == ([True, None], []), "a host without a route to it is offline"
    set_resolv_conf(host, f"nameserver {UPSTREAM}\n".encode())
    add_chain(host, "ip strict out", "output", f"ip daddr {UPSTREAM} udp dport 53 drop")
    assert checked(host) == ([True, None], []), "no container has needed it yet"
    assert not finds(client, "other.example.com")
    assert problem_of(host)["code"] == "resolver-silent"
    assert checked(host) == ([True, False], [problem_of(host)])
    host.nft("delete table ip strict")
    wait_until_well(host)


@pytest.mark.skipif(shutil.which("dnsmasq") is None, reason="needs dnsmasq: apt-get install dnsmasq-base")
def test_dnsmasq_that_passes_all_questions_back(host, client):
    dnsmasq = ("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv")
    with running(host.start(*dnsmasq, f"--server={AGENT}")):
        wait_until(lambda: "dnsmasq" in host.run("ss", "-Hltnp", "sport = :53").stdout, what="dnsmasq")
        set_resolv_conf(host, b"nameserver 127.0.0.1\n")
        assert problem_of(host)["code"] == "resolver-loop"
    with running(host.start(*dnsmasq, f"--server=/mesh.internal/{AGENT}", f"--server={UPSTREAM}")):
        wait_until_well(host)
        assert finds(client, "example.com")


@pytest.mark.long
def test_programs_of_a_host_with_systemd_resolved_find_names(pair):
    one, _ = pair
    strict = ("DNSOverTLS=yes", "DNSSEC=yes")

    def wait_for_name(times):
        query = ("resolvectl", "query", "--cache=no", "-4", "one.mesh.internal")
        wait_until(lambda: "mesh.internal" in one.run("resolvectl", "domain", "wm0").stdout, what="the domain")
        wait_until(lambda: address in one.run(*query, check=False, timeout_s=200).stdout, what="the name")
        # Until it logs this, the agent takes any change of the settings for its own.
        log = file_of(one, "/run/weavemesh/agent.log")
        wait_until(lambda: log.read_text().count("systemd-resolved asks") >= times, what="the line in the log")

    with prepared(one):
        one.weavemesh("up")
        address = addresses_of(one)[0]
        with resolved(one, *strict):
            wait_for_name(1)
        with resolved(one, *strict):
            wait_for_name(2)
            one.run("resolvectl", "revert", "wm0")
            wait_for_name(3)
            assert "yes" in one.run("resolvectl", "dnsovertls").stdout.splitlines()[0], "for all other names"
        with resolved(one, f"DNS={AGENT}"):
            set_resolv_conf(one, b"nameserver 127.0.0.53\n")
            one.add_pod("client")
            assert problem_of(one)["code"] == "resolver-loop"
            one.weavemesh("down")
            assert "mesh.internal" not in one.run("resolvectl", "domain").stdout
