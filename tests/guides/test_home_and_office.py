"""The mesh file's resolvers and names, and a device's way to the internet."""

import json
import re
import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.guides.guide import Guide
from tests.guides.hosts import connect, copy_secret
from tests.toolkit import resolved as systemd_resolved
from tests.toolkit.agent import addresses_of, codes_of, kill_stand_in, wait_for_code, wait_until_well
from tests.toolkit.device import FILE, bring_up_device
from tests.toolkit.dnsmasq import QUERY_LOG, dnsmasq
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, install
from tests.toolkit.mesh_file import anchor_of, apply
from tests.toolkit.office import PRINTER, office_behind
from tests.toolkit.pages import blocks
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

PAGE = "docs/guides/dns.md"
HEADING = "Names for a home or an office"
ROUTER, OFFICE_DNS, PUBLIC, PUBLIC6 = "192.0.2.3", "172.20.0.53", "203.0.113.10", "2001:db8:ffff::10"


def dig(place, *words, server="169.254.1.1", seconds=10):
    found = place.run("dig", "+short", "+tries=1", f"+time={seconds}", f"@{server}", *words, check=False)
    return found.stdout.split() if found.returncode == 0 else None


@pytest.fixture(scope="module")
def home(module_lab):
    """host2 is the gateway of the office. The router is also the internet, and its resolver."""
    require("dnsmasq", "dig")
    host1, host2, router, phone = module_lab.lan("host1", "host2", "router", "phone")
    install({host1: "192.0.2.1", host2: "192.0.2.2"}, resolver=ROUTER)
    office = office_behind(module_lab, host2)
    office.ip("address", "add", f"{OFFICE_DNS}/24", "dev", "br0")
    for address in (PUBLIC, PUBLIC6, "192.168.7.7", "169.254.7.7"):
        router.ip("address", "add", address, "dev", "lo")
    for machine in (host1, phone):
        machine.ip("route", "add", "default", "via", ROUTER)
    public = [f"--host-record={name}.example.com,{PUBLIC}" for name in ("www", "grafana", "sub.grafana")]
    public += [f"--address=/apps.example.com/{PUBLIC}", "--txt-record=_acme-challenge.apps.example.com,token"]
    public += ["--local=/example.com/", "--txt-record=grafana.example.com,kept", f"--address=/office.lan/{PUBLIC}"]
    aliases = {"mesh": "grafana.mesh.internal", "signed": "grafana.example.com", "lan": "nas.office.lan"}
    public += [f"--cname={alias}.example.com,{target}" for alias, target in aliases.items()]
    own = ("--local=/office.lan/", f"--host-record=nas.office.lan,{PRINTER}", "--cname=away.office.lan,www.example.com")
    with dnsmasq(router, ROUTER, *public), dnsmasq(office, OFFICE_DNS, *own):
        connect(host1, host2)
        web, _ = host1.add_container("web")
        _, (grafana, _) = host2.add_container("grafana")
        guide = Guide(blocks(PAGE, HEADING), module_lab)
        text = guide.file()
        host1.write_file(f"{HOME}/mesh.yaml", text)
        guide.run("apply")
        guide.repeat("dig")
        yield SimpleNamespace(
            host1=host1, host2=host2, router=router, phone=phone, office=office, web=web, grafana=grafana, text=text
        )


def leaks(home):
    private = r"query\[A+\] (\S*office\.lan|grafana\.example\.com|\S+\.apps\.example\.com) "
    return re.findall(private, home.router.run("cat", QUERY_LOG).stdout, re.IGNORECASE)


def test_names_and_domains_resolve_and_the_rest_stays(home):
    home.host1.add_container("printer")
    for words, wanted in {
        "nas.office.lan": [PRINTER],
        "+tcp NAS.Office.Lan": [PRINTER],
        f"-x {PRINTER}": ["nas.office.lan."],
        "missing.office.lan": [],
        "grafana.example.com": [home.grafana],
        "grafana.example.com TXT": ['"kept"'],
        "sub.grafana.example.com": [PUBLIC],
        "www.example.com": [PUBLIC],
        "a.b.apps.example.com": [home.grafana],
        "apps.example.com": [PUBLIC],
        "_acme-challenge.apps.example.com TXT": ['"token"'],
        "grafana.example.com.mesh.internal": [],
        "away.office.lan": ["www.example.com.", PUBLIC],
        "printer": [PRINTER],
        "printer.mesh.internal": [PRINTER],
        "mesh.example.com": ["grafana.mesh.internal.", home.grafana],
        "signed.example.com": ["grafana.example.com.", home.grafana],
        "lan.example.com": ["nas.office.lan.", PRINTER],
    }.items():
        assert dig(home.web, *words.split()) == wanted, words
    assert re.search(rf"\*\.apps\.example\.com +{home.grafana}", home.host1.weavemesh("dns", "list").stdout)
    assert "`names` in the mesh file" in " ".join(
        home.host1.weavemesh("dns", "add", "www.example.com", PRINTER).stdout.split()
    )
    home.host1.weavemesh("dns", "remove", "www.example.com")
    assert not leaks(home)


@pytest.mark.long
def test_why_flows_and_domain_policies_understand_both(home):
    domains = "domain:grafana.example.com, domain:nas.office.lan, 'domain:*.apps.example.com'"
    apply(home.host1, f"{home.text}policies:\n  web: {{for: app=web, out: [{{to: [{domains}]}}]}}\n")
    for name, address, path in (
        ("wiki.apps.example.com", home.grafana, "matches *.apps.example.com"),
        ("grafana.example.com", home.grafana, "is on host2"),
        ("nas.office.lan", PRINTER, "host2"),
    ):
        answer = " ".join(home.host1.weavemesh("why", "web", name, "tcp/80").stdout.split())
        assert "the mesh file" in answer and "egress is allowed" in answer and path in answer
        assert dig(home.web, name) == [address] and home.web.reaches(address, 80) and home.web.answers(address)
        flows = json.loads(home.host1.weavemesh("flows", "--json", "--to", name).stdout)
        assert {flow["destination"] for flow in flows} == {address}
    assert "egress is denied" in home.host1.weavemesh("why", "web", "www.example.com", "tcp/80").stdout
    apply(home.host1, home.text, "--yes")


def test_without_an_agent_these_queries_reach_no_other_resolver(home):
    wait_until(lambda: dig(home.web, "nas.office.lan") and dig(home.web, "grafana.example.com"), what="answers")
    assert dig(home.web, "used.apps.example.com") == [home.grafana]
    home.host1.weavemesh("stop")
    assert dig(home.web, "used.apps.example.com") == [home.grafana] and dig(home.web, "apps.example.com") == [PUBLIC]
    assert dig(home.web, "a.new.apps.example.com", seconds=1) is None
    assert dig(home.web, "www.example.com") == dig(home.web, "sub.grafana.example.com") == [PUBLIC]
    assert dig(home.web, "nas.office.lan") == [PRINTER]
    assert dig(home.web, "Grafana.Example.com") == [home.grafana]
    kill_stand_in(home.host1)
    assert dig(home.web, "www.example.com") == dig(home.web, "sub.grafana.example.com") == [PUBLIC]
    for words in (["nas.office.lan"], ["+tcp", "nas.office.lan"], ["Grafana.Example.com"]):
        assert dig(home.web, *words, seconds=1) is None
    for words in (["a.b.Apps.example.com"], ["+tcp", "used.apps.example.com"]):
        assert dig(home.web, *words, seconds=1) is None
    home.host1.weavemesh("up")
    wait_until(lambda: dig(home.web, "nas.office.lan") == [PRINTER], what="the agent's answer")
    assert not leaks(home)


@pytest.mark.long
def test_a_silent_server_and_a_loop_harm_no_other_name(home):
    more = "resolvers:\n  dead.lan: [172.20.0.77]\n  loop.lan: [127.0.0.5]\n"
    with dnsmasq(home.host1, "127.0.0.5", "--server=/loop.lan/169.254.1.1"):
        apply(home.host1, home.text.replace("resolvers:\n", more))
        home.web.run("sh", "-c", "for n in $(seq 60); do dig +time=1 +tries=1 @169.254.1.1 $n.dead.lan & done; wait")
        assert dig(home.web, "www.example.com") == [PUBLIC] and dig(home.web, "nas.office.lan") == [PRINTER]
        assert dig(home.web, "once.loop.lan") == []
        assert home.host1.run("grep", "-c", r"query.*once\.loop", QUERY_LOG).stdout.strip() in map(str, range(1, 12))
        wait_for_code(home.host1, "domain-server-silent")
        wait_until(lambda: codes_of(home.host1).count("domain-server-silent") == 2, what="both servers")
        assert "172.20.0.77" in home.host1.weavemesh("status", check=False).stdout
    refused = apply(home.host1, f"resolvers:\n  x.lan: [{addresses_of(home.host2)[0]}]\n", check=False)
    assert "line 2" in refused.stderr and "would loop" in refused.stderr
    apply(home.host1, home.text, "--yes")
    wait_until_well(home.host1, home.host2)


@pytest.mark.long
def test_a_host_with_systemd_resolved(home):
    host = home.host2

    def stub(name, seconds=10):
        host.run("resolvectl", "flush-caches")
        return dig(host, name, server="127.0.0.53", seconds=seconds)

    with (
        systemd_resolved.prepared(host),
        systemd_resolved.resolved(host, f"DNS={ROUTER}"),
    ):
        host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n", mode=0o644)
        host.restart_agent()
        wait_until(lambda: "office.lan" in host.run("resolvectl", "domain").stdout, what="the settings")
        assert (stub("nas.office.lan"), stub("grafana.example.com")) == ([PRINTER], [home.grafana])
        assert stub("www.example.com") == stub("sub.grafana.example.com") == [PUBLIC]
        assert (stub("a.apps.example.com"), stub("apps.example.com")) == ([home.grafana], [PUBLIC])
        host.weavemesh("stop")
        assert (stub("a.apps.example.com"), stub("apps.example.com")) == ([home.grafana], [PUBLIC])
        assert not stub("new.apps.example.com", seconds=2)
        assert (stub("nas.office.lan"), stub("grafana.example.com")) == ([PRINTER], [home.grafana])
        assert stub("www.example.com") == stub("sub.grafana.example.com") == [PUBLIC]
        host.weavemesh("up")
        host.write_file("/etc/resolv.conf", f"nameserver {ROUTER}\n", mode=0o644)
    assert not leaks(home)


@pytest.mark.long
@pytest.mark.parametrize(
    "section",
    [f"resolvers: {{example.com: [{OFFICE_DNS}]}}", "names: {vpn.example.com: hub}", "names: {'*.example.com': hub}"],
)
def test_a_host_follows_a_target_whose_name_the_mesh_file_covers(lab, section):
    require("dnsmasq", "dig")
    hub, branch, resolver = lab.lan("hub", "branch", "resolver")
    lab.wire(hub, "lan0=172.20.0.2/24", lab.machine("lan"), f"lan0={OFFICE_DNS}/24")
    branch.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n", mode=0o644)
    # As behind a NAT, only the branch can connect.
    closed = 'type filter hook input priority -10; iifname "eth0" ct state new drop'
    branch.nft(f"table inet closed {{ chain input {{ {closed}; }}; }}")

    def public_dns(address):
        records = "--cname=vpn.example.com,lb.example.com", f"--host-record=lb.example.com,{address}"
        return dnsmasq(resolver, ROUTER, "--local=/example.com/", *records)

    with (
        systemd_resolved.prepared(branch),
        systemd_resolved.resolved(branch, f"DNS={ROUTER}"),
    ):
        with public_dns("192.0.2.1"):
            hub.weavemesh("up", "--init")
            copy_secret(hub, branch)
            branch.weavemesh("up", "vpn.example.com", f"--admin={anchor_of(hub)}")
            apply(hub, f"routes: {{172.20.0.0/24: [hub]}}\n{section}\n", "--yes")
            wait_until(lambda: "example.com" in branch.run("resolvectl", "domain").stdout, what="the settings")
        branch.weavemesh("stop")
        hub.ip("address", "del", "192.0.2.1/24", "dev", "eth0")
        hub.ip("address", "add", "192.0.2.77/24", "dev", "eth0")
        with public_dns("192.0.2.77"):
            branch.weavemesh("up")
            wait_until(lambda: branch.answers(addresses_of(hub)[0], seconds=1), what="the tunnel")


@pytest.mark.long
@pytest.mark.parametrize("options", [["--internet"], []])
def test_only_a_device_with_internet_reaches_public_addresses(home, options):
    host1, phone, router = home.host1, home.phone, home.router
    (block,) = blocks("docs/guides/devices.md", "The internet through your host")
    assert block.text == "host1# weavemesh device add phone --internet\n"
    looping = ("--internet", "--exclude=172.20.0.0/24", "--endpoint=www.example.com")
    assert "omit --exclude" in " ".join(host1.weavemesh("device", "add", "phone", *looping, check=False).stderr.split())
    config = host1.weavemesh("device", "add", "phone", "--no-dns", *options).stdout
    assert ("AllowedIPs = 0.0.0.0/0, ::/0\n" in config) == bool(options)
    # These routes also take the phone's own network into the tunnel, as if it were elsewhere.
    everything = "AllowedIPs = 0.0.0.0/1, 128.0.0.0/1, ::/1, 8000::/1, 192.0.2.3/32"
    bring_up_device(phone, re.sub("AllowedIPs = .*", everything, config))
    with ExitStack() as stack:
        stack.callback(host1.weavemesh, "device", "remove", "phone")
        stack.callback(phone.run, "wg-quick", "down", FILE)
        wait_until(
            lambda: dig(phone, "nas.office.lan", server=addresses_of(host1)[0]) == [PRINTER], what="the phone's DNS"
        )
        assert phone.answers(PRINTER)
        if options:
            with pytest.raises(OSError, match=r"refused|unreachable"):
                phone.call(lambda: socket.create_connection((PUBLIC6, 80), timeout=30))
            for machine, address in ((host1, "2001:db8::1/64"), (router, "2001:db8::3/64")):
                machine.ip("address", "add", address, "dev", "eth0", "nodad")
            host1.ip("route", "add", "default", "via", "2001:db8::3")
            wait_until(lambda: "2001:db8::/64" in host1.nft("list table inet weavemesh-devices"), what="the new LAN")
        closed = (ROUTER, "2001:db8::3", "2001:db8::1", "192.168.7.7", "169.254.7.7", addresses_of(host1)[0])
        for address in (PUBLIC, PUBLIC6, *closed):
            is_open = bool(options) and address not in closed
            assert phone.answers(address, seconds=10 if is_open else 0.3) == is_open, address
            why = host1.weavemesh("why", "phone", address, "tcp/80").stdout
            assert ("egress is allowed" in why and "ingress is denied" not in why) == is_open, why
        if options:
            apply(
                host1,
                home.text + "policies:\n  phones: {for: weavemesh.io/internet, out: [{to: any, ports: tcp/443}]}\n",
            )
            assert phone.reaches(PUBLIC, 443) and not phone.reaches(PUBLIC, 80, seconds=0.3)
            apply(host1, home.text, "--yes")
