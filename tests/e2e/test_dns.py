"""Names in the mesh, asked with `dig`: what Weave Net's own tests of its DNS check.

The numbers are those of its scripts.
"""

import json
import shutil
import socket
import struct
import sys
import time

import pytest
from dns.message import from_wire, make_query

from tests.toolkit.agent import (
    SECRET_FILE,
    addresses_of,
    bring_up,
    file_of,
    kill_agent,
    resolve,
    start_mesh,
    wait_until_well,
)
from tests.toolkit.lab import PROJECT, LabError, running, wait_until
from tests.toolkit.remedies import follow_remedy
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

SERVER = "169.254.1.1"
IP_UNICAST_IF = 50
UPSTREAM = "192.0.2.2"
"""On `other`. It knows example.com, ai and 192.0.2.80, and no other name."""


def dig(where, *words, server=SERVER):
    """The answer, sorted. LabError if there is none."""
    return sorted(where.run("dig", "+short", "+tries=2", "+time=5", f"@{server}", *words).stdout.split())


def outcome(where, *words):
    """The status of the response, as NXDOMAIN, and the number of answers."""
    lines = where.run("dig", f"@{SERVER}", *words).stdout
    return f"{lines.partition('status: ')[2].partition(',')[0]} {lines.partition('ANSWER: ')[2].partition(',')[0]}"


def finds(where, name, *addresses):
    """Wait until the name has exactly these addresses."""
    expected = sorted(map(str, addresses))
    wait_until(lambda: dig(where, name) == expected, what=f"{name} at {expected}", seconds=20)


@pytest.fixture(scope="module")
def mesh(module_lab):
    """Two hosts with agents. The resolver of both is a program on the second one."""
    one, other = module_lab.lan("one", "other")
    with running(other.start(sys.executable, str(PROJECT / "tests" / "toolkit" / "dns_upstream.py"), UPSTREAM)):
        secret = ClusterSecret.generate().text()
        for machine in (one, other):
            machine.write_file(SECRET_FILE, secret)
            machine.write_file("/etc/resolv.conf", f"nameserver {UPSTREAM}\n", mode=0o644)
        start_mesh(one, other)
        yield one, other


@pytest.fixture(scope="module")
def client(mesh):
    return mesh[0].add_pod("client")


def test_200_names_on_one_host(mesh, client):
    near = mesh[0].add_pod("near")
    assert dig(client, "near.mesh.internal") == [str(near.ipv4)]
    assert dig(client, "near.mesh.internal", "AAAA") == [str(near.ipv6)]
    assert dig(mesh[0], "near.mesh.internal") == [str(near.ipv4)]
    assert outcome(client, "near.mesh.internal", "MX") == "NOERROR 0"
    result = json.loads(near.cni("ADD", CNI_IFNAME="eth1").stdout)
    assert result["dns"] == {"nameservers": [SERVER], "search": ["mesh.internal"], "options": ["ndots:2"]}


def test_210_names_on_other_hosts(mesh, client):
    one, other = mesh
    same = one.add_pod("same"), other.add_pod("same")
    finds(client, "same.mesh.internal", same[0].ipv4, same[1].ipv4)
    assert dig(client, "same.one.mesh.internal") == [str(same[0].ipv4)]
    assert dig(client, "same.other.mesh.internal") == [str(same[1].ipv4)]
    assert dig(client, "-x", str(same[1].ipv4)) == dig(client, "-x", str(same[1].ipv6)) == ["same.other.mesh.internal."]
    (address,) = dig(client, "other.mesh.internal")
    assert dig(client, "same.one.mesh.internal", server=address) == [str(same[0].ipv4)], "each host is a server"


def test_names_have_ipv6_only_while_their_containers_have_it(mesh, client):
    other = mesh[1]
    never, later = other.add_netns("never"), other.add_pod("later")
    for pod in (never, later):
        pod.run("sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6")
    never.add()
    other.weavemesh("dns", "add", "nickname", str(never.ipv4))
    names = [f"{name}.mesh.internal" for name in ("never", "later", "nickname")]
    wait_until(lambda: all(outcome(client, name, "AAAA") == "NOERROR 0" for name in names), what="names without IPv6")
    assert json.loads(other.weavemesh("ps", "later", "--json").stdout)[0]["addresses"] == [str(later.ipv4)]
    assert dig(client, "other.mesh.internal", "AAAA") == addresses_of(other)[1:]
    later.run("sh", "-c", f"echo 0 >/proc/sys/net/ipv6/conf/all/disable_ipv6; ip address add {later.ipv6} dev eth0")
    wait_until(lambda: dig(client, "later.mesh.internal", "AAAA") == [str(later.ipv6)], what="the IPv6 address")


def test_230_names_without_domain(mesh, client):
    arguments = mesh[0].weavemesh("dns-args").stdout
    assert arguments == f"--dns={SERVER} --dns-search=mesh.internal --dns-option=ndots:2\n"
    assert dig(client, "+search", "+domain=mesh.internal", "client") == [str(client.ipv4)]


def test_240_names_are_added_and_removed(mesh, client):
    one, other = mesh
    one.weavemesh("dns", "add", "alias", str(client.ipv4))
    other.weavemesh("dns", "add", "printer.mesh.internal", "198.51.100.9")
    assert dig(client, "alias.mesh.internal") == [str(client.ipv4)]
    finds(client, "printer.mesh.internal", "198.51.100.9")
    assert "printer" in one.weavemesh("dns", "list").stdout
    with pytest.raises(LabError, match="is not an address of this host"):
        other.weavemesh("dns", "add", "stolen", str(client.ipv4))
    one.weavemesh("dns", "remove", "alias")
    assert outcome(client, "alias.mesh.internal") == "NXDOMAIN 0"


def test_245_upper_and_lower_case(client):
    assert dig(client, "CLIENT.Mesh.internal") == [str(client.ipv4)]


def test_250_names_that_do_not_exist(client):
    assert outcome(client, "nothing.mesh.internal") == "NXDOMAIN 0"
    assert outcome(client, "nothing.invalid") == "NXDOMAIN 0"


def test_255_names_survive_a_crash_of_the_agent(mesh, client):
    kill_agent(mesh[0])
    mesh[0].weavemesh("up")
    assert f"{SERVER}:" in mesh[0].run("ss", "-Hlun").stdout, "the server listens as soon as the agent is ready"
    assert dig(client, "client.mesh.internal") == [str(client.ipv4)]


def test_a_restarted_agent_keeps_the_names_of_a_host_that_joined_after_it(trio):
    one, two, three = trio
    start_mesh(one, two)
    ring = file_of(two, "/var/lib/weavemesh/ring")
    earlier_ring = ring.read_bytes()
    three.weavemesh("up", "192.0.2.1")
    three.weavemesh("dns", "add", "printer", "192.168.1.9")
    wait_until(lambda: resolve(two, "printer"), what="the name")
    proven, name = file_of(two, "/var/lib/weavemesh/answered"), three.status()["agent"]["name"]
    wait_until(lambda: proven.exists() and name.encode() in proven.read_bytes(), what="the tunnel")

    # No other agent can send the names again. The ring's file need not have transfers between other hosts.
    for machine in (two, one, three):
        machine.weavemesh("stop")
    ring.write_bytes(earlier_ring)
    two.weavemesh("up")
    wait_until(lambda: resolve(two, "printer"), what="the stored name")


def test_260_names_of_ended_containers_vanish(mesh, client):
    one, other = mesh
    near, far = one.add_pod("ends"), other.add_pod("ends")
    finds(client, "ends.mesh.internal", near.ipv4, far.ipv4)
    near.cni("DEL")
    assert dig(client, "ends.mesh.internal") == [str(far.ipv4)]
    far.cni("DEL")
    finds(client, "ends.mesh.internal")


def test_265_reused_address_has_only_its_new_name(mesh, client):
    for name in ("first", "second", "third"):
        mesh[0].ip("netns", "add", name)
        mesh[0].weavemesh("attach", name, "--address", "10.32.0.99")
        assert dig(client, f"{name}.mesh.internal") == ["10.32.0.99"]
        assert dig(client, "-x", "10.32.0.99") == [f"{name}.mesh.internal."]
        mesh[0].weavemesh("detach", name)


def test_270_name_that_is_too_long_for_dns(mesh, client):
    mesh[0].ip("netns", "add", "long")
    address = mesh[0].weavemesh("attach", "long", "--name", "a" * 65).stdout.split()[0]
    assert outcome(client, "-x", address) == "NXDOMAIN 0"


def test_280_containers_with_other_dns_settings_keep_them(mesh):
    pod = mesh[0].add_netns("own")
    assert json.loads(pod.cni("ADD", config={"dns": {"nameservers": ["192.0.2.53"]}}).stdout)["dns"] == {
        "nameservers": ["192.0.2.53"]
    }


def test_290_other_names_come_from_the_hosts_resolver(client):
    assert dig(client, "example.com") == ["192.0.2.80"]
    assert dig(client, "-x", "192.0.2.80") == ["example.com."]


def test_295_large_answer(mesh, client):
    addresses = [f"198.51.100.{number}" for number in range(1, 51)]
    mesh[0].weavemesh("dns", "add", "many", *addresses)
    assert dig(client, "many.mesh.internal") == sorted(addresses)
    assert dig(client, "+noedns", "many.mesh.internal") == sorted(addresses), "over TCP"


@pytest.mark.long
def test_205_220_225_other_domain_or_none(pair):
    one, other = pair
    one.weavemesh("up", "--dns-domain", "foo.bar")
    other.weavemesh("up", "192.0.2.1", "--no-dns")
    pod, without = one.add_pod("pod"), other.add_pod("without")
    one.weavemesh("dns", "add", "foo.sub1", "198.51.100.1")
    one.weavemesh("dns", "add", "foo.sub2.foo.bar", "198.51.100.2")
    assert dig(pod, "pod.foo.bar") == [str(pod.ipv4)]
    assert dig(pod, "foo.sub1.foo.bar") == ["198.51.100.1"]
    assert dig(pod, "+search", "+domain=sub2.foo.bar", "foo") == ["198.51.100.2"]
    finds(pod, "without.foo.bar", without.ipv4)

    assert other.weavemesh("dns-args").stdout.strip() == ""
    assert "dns" not in without.result
    assert without.run("dig", "+tries=1", "+time=1", f"@{SERVER}", "pod.foo.bar", check=False).returncode != 0


@pytest.mark.long
def test_215_late_news_does_not_bring_a_name_back(trio):
    """The first host is stopped and its container ends, while the third host hears nothing."""
    one, two, three = trio
    one.weavemesh("up")
    two.weavemesh("up", "192.0.2.1", "--no-discovery")
    three.weavemesh("up", "192.0.2.2", "--no-discovery")
    pod = one.add_pod("late")
    finds(three, "late.mesh.internal", pod.ipv4)
    three.run("iptables", "-A", "INPUT", "-s", "192.0.2.2", "-j", "DROP")
    one.weavemesh("stop")
    pod.cni("DEL")
    one.weavemesh("up", "192.0.2.3", "--no-discovery")
    three.run("iptables", "-D", "INPUT", "-s", "192.0.2.2", "-j", "DROP")
    finds(three, "late.mesh.internal")


@pytest.mark.long
@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_pods_may_ask_a_host_that_drops_what_it_gets(pair, variant):
    one, _ = pair
    program = f"iptables-{variant}"
    if one.run(program, "-S", check=False).returncode != 0:
        pytest.skip(f"needs a kernel with {variant} iptables")
    one.run(program, "-P", "INPUT", "DROP")
    one.weavemesh("up")
    pod = one.add_pod("pod")
    finds(pod, "pod.mesh.internal", pod.ipv4)
    one.weavemesh("down")
    assert one.run(program, "-S", "INPUT").stdout == "-P INPUT DROP\n"


@pytest.mark.long
@pytest.mark.skipif(shutil.which("dnsmasq") is None, reason="needs dnsmasq: apt-get install dnsmasq-base")
def test_another_name_server_starts_before_or_after_the_agent(pair):
    one, other = pair
    dnsmasq = ("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--address=/nas.lan/192.0.2.9")
    for order, options in (("before", ()), ("after", ()), ("bound", ("--bind-interfaces",))):
        with running(one.start(*dnsmasq, *options)):
            wait_until(lambda: "dnsmasq" in one.run("ss", "-Hltnp", "sport = :53").stdout, what="dnsmasq")
            one.weavemesh("up")
            pod = one.add_pod(order)
            for transport in ("+notcp", "+tcp"):
                assert dig(other, transport, "nas.lan", server="192.0.2.1") == ["192.0.2.9"]
                assert dig(pod, transport, f"{order}.mesh.internal") == [str(pod.ipv4)]
                assert dig(one, transport, f"{order}.mesh.internal", server=addresses_of(one)[0]) == [str(pod.ipv4)]
            wait_until_well(one)
    one.nft("flush ruleset")
    wait_until(lambda: "weavemesh-dns" in one.nft("list tables"), what="the table")
    finds(pod, "bound.mesh.internal", pod.ipv4)


@pytest.mark.long
def test_status_names_the_program_that_has_the_port(pair):
    """On a kernel that refuses the table, here because another program owns one of this name."""
    one, _ = pair
    owner = one.start("sh", "-c", "(echo 'add table inet weavemesh-dns { flags owner; }'; sleep 600) | nft -i")
    with running(owner), running(one.start("busybox", "nc", "-l", "-p", "53")):
        wait_until(lambda: "weavemesh-dns" in one.nft("list tables"), what="the table")
        wait_until(lambda: one.run("ss", "-Hltn", "sport = :53").stdout, what="the other process")
        one.weavemesh("up")
        assert "busybox has port 53" in one.weavemesh("status", check=False).stdout
        follow_remedy(one, "dns-port-taken")
        one.weavemesh("set", "--unset", "no-dns")
        one.restart_agent()
        assert "busybox has port 53" in one.weavemesh("status", check=False).stdout
    wait_until_well(one)
    pod = one.add_pod("pod")
    finds(pod, "pod.mesh.internal", pod.ipv4)


def test_question_through_the_tunnel_device_gets_an_answer(mesh):
    """As systemd-resolved asks: IP_UNICAST_IF selects the route."""
    one, _ = mesh
    address = addresses_of(one)[0]

    def ask():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.setsockopt(socket.IPPROTO_IP, IP_UNICAST_IF, struct.pack("!I", socket.if_nametoindex("wm0")))
            client.connect((address, 53))
            client.send(make_query("one.mesh.internal", "A").to_wire())
            return client.recv(512)

    assert str(from_wire(one.call(ask)).answer[0][0]) == address


def test_flood_of_questions_from_another_host_leaves_the_server_to_this_one(pair):
    one, other = pair
    pod, far = bring_up(one, other)
    address, wire = addresses_of(one)[0], make_query("one.mesh.internal", "A").to_wire()
    wait_until(lambda: far.answers(address), what="the tunnel")

    def flood():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            for _ in range(20_000):
                client.sendto(wire, (address, 53))
                time.sleep(0.0001)

    def is_named():
        far.call(flood)
        return "sends too much (DNS queries" in one.weavemesh("status", check=False).stdout

    wait_until(is_named, what="the host in the status")
    assert dig(pod, "one.mesh.internal") == [address]
    finds(far, "one.mesh.internal", address)
    # The flooding client stays over its limit until the server has worked through its queue.
    over_tcp = "dig", "+short", "+tcp", f"@{address}", "one.mesh.internal"
    wait_until(lambda: far.run(*over_tcp, check=False).stdout.split() == [address], what="a response over TCP")
