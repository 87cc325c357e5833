"""A pod gets a DNS answer only when its addresses are allowed, and only real answers allow any."""

import itertools
import json
import socket
import sys
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import codes_of, logged_internal_errors, share_secret, start_mesh, wait_until_well
from tests.toolkit.changing_dns import MANY, address, first_packet_passes, look_up
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import Lab, Machine, Pod, running, wait_until
from tests.toolkit.resolvers import CLIENTS, build_clients
from tests.toolkit.slow_agent import preferred
from tests.toolkit.small_kernel import leave_out
from weavemesh.linux.netlink.nfqueue import PacketQueue

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

AGENT, CACHE, NEAR, FAR, UNNAMED = "169.254.1.1", "169.254.20.10", "10.96.0.10", "10.96.0.11", "192.0.2.99"
OUTSIDE, OUTSIDE_6 = "192.0.2.3", "2001:db8::3"
POLICY = f"""
policies:
  pay:
    for: app=pay
    out:
      - to: "domain:*.example.com"
      - to: app=dns
      - to: {UNNAMED}/32
"""
CLUSTER = """
table ip wm-cluster {{
  chain services {{
    type nat hook prerouting priority dstnat
    ip daddr {NEAR} meta l4proto {{ tcp, udp }} dnat to {near}:5353
    ip daddr {FAR} meta l4proto {{ tcp, udp }} dnat to {far}:5353
  }}
  chain to-cache {{ type filter hook prerouting priority raw; ip daddr {CACHE} notrack; }}
  chain from-cache {{ type filter hook output priority raw; ip saddr {CACHE} notrack; }}
}}
"""
"""What kube-proxy and NodeLocal DNSCache do."""
FLOOD = """
import socket, sys
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
while True:
    sender.sendto(bytes.fromhex(sys.argv[2]), (sys.argv[1], 53))
"""
QUEUES = "/proc/net/netfilter/nfnetlink_queue"
_numbers = itertools.count(1000, MANY + 10)


@dataclass
class Site:
    host: Machine
    internet: Machine
    pay: Pod
    """Selected by the policy."""
    pay_address: str
    free: Pod


@pytest.fixture(scope="module")
def site():
    with Lab() as lab, ExitStack() as stack:
        one, two, internet = lab.lan("one", "two", "internet")
        share_secret(one, two)
        dns.connect_to_internet(internet, one, two)
        internet.ip("address", "add", UNNAMED, "dev", "eth0")
        one.ip("address", "add", CACHE, "dev", "lo")
        internet.ip("route", "add", "2001:db8::1", "dev", "eth0", "mtu", "1280")  # no router splits fragments of IPv6
        dns.set_resolvers(one, OUTSIDE, OUTSIDE_6, CACHE, NEAR, FAR)
        stack.enter_context(dns.resolver(internet, OUTSIDE, OUTSIDE_6, UNNAMED))
        stack.enter_context(dns.resolver(one, CACHE))
        start_mesh(one, two)
        servers = {}
        for name, host in (("near", one), ("far", two)):
            pod, (servers[name], _) = host.add_container(name, {"app": "dns"})
            stack.enter_context(dns.resolver(pod, servers[name], port=5353))
        one.nft(CLUSTER.format(NEAR=NEAR, FAR=FAR, CACHE=CACHE, **servers))
        one.apply_policy(POLICY)
        pay, (pay_address, _) = one.add_container("pay")
        free, _ = one.add_container("free")
        wait_until(lambda: pay.answers(servers["far"], seconds=1), what="the other host")
        yield Site(one, internet, pay, pay_address, free)
        assert not logged_internal_errors(one)


def works_at_once(pod, server, words="", version=4, *, tcp=False, last=0):
    """Look up a new name, and connect to its first and last address right away."""
    number = next(_numbers)

    def act():
        answer = look_up(server, f"{number}{words}.example.com", version, tcp=tcp)
        passes = all(first_packet_passes(address(number + offset, version)) for offset in (last, 0))
        assert address(number + last, version) in dns.addresses_in(answer)
        return passes

    return pod.call(act)


def is_denied(pod, number):
    return not pod.call(lambda: first_packet_passes(address(number), seconds=0.2))


@contextmanager
def rules(place, text):
    place.run("nft", f"table inet wm-test {{ {text}; }}")
    try:
        yield
    finally:
        place.run("nft", "delete table inet wm-test")


@pytest.mark.parametrize("tcp", [False, True], ids=["udp", "tcp"])
@pytest.mark.parametrize("server", [AGENT, OUTSIDE, OUTSIDE_6, CACHE, NEAR, FAR])
def test_the_first_connection_works(site, server, tcp):
    for version, words in itertools.product((4, 6), ("", "-alias", "-split")):
        assert works_at_once(site.pay, server, words, version, tcp=tcp), (version, words)
    if tcp or server != AGENT:  # the agent's server sends no fragments
        assert works_at_once(site.pay, server, "-many", 6, tcp=tcp, last=MANY - 1)


def test_a_thousand_first_connections_to_changing_addresses_work(site):
    def act():
        answers = (look_up(OUTSIDE, "100000-next.example.com") for _ in range(1000))
        targets = (socket.inet_ntoa(answer[-4:]) for answer in answers)
        return {target for target in targets if first_packet_passes(target)}

    assert len(site.pay.call(act)) == 1000


def test_a_thousand_simultaneous_lookups_are_answered_and_allowed(site):
    wanted = list(itertools.product(range(110_000, 111_000), (4, 6)))
    with ExitStack() as stack:
        # The resolver's socket is shared with this one, which gets the queries because it was bound later.
        server = stack.enter_context(site.internet.call(lambda: socket.socket(type=socket.SOCK_DGRAM)))
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.settimeout(30)
        server.bind((OUTSIDE, 53))
        clients = site.pay.call(lambda: [stack.enter_context(dns.connected(OUTSIDE)) for _ in range(40)]) * 50
        responses = []
        for client, (number, version) in zip(clients, wanted, strict=True):
            client.send(dns.question(f"{number}-alias.example.com", version))
            query, source = server.recvfrom(512)
            responses.append((dns.responses(query)[0], source))
        for response in responses:
            server.sendto(*response)
        assert len({dns.receive(client) for client in clients}) == 2000
    assert site.pay.call(lambda: all(first_packet_passes(address(*pair)) for pair in wanted))


def test_several_answers_in_one_segment_count(site):
    numbers = [next(_numbers) for _ in range(3)]

    def act():
        with dns.connected(OUTSIDE, tcp=True) as client:
            client.sendall(b"".join(dns.with_length(dns.question(f"{number}.example.com")) for number in numbers))
            dns.receive(client)
            return [first_packet_passes(address(number)) for number in reversed(numbers)]

    assert all(site.pay.call(act))


@pytest.mark.parametrize("where", ["before the agent", "after the agent"])
def test_lost_segments_change_nothing(site, where):
    losing = "chain lose { type filter hook prerouting priority -350; tcp sport 53 meta length > 500 {}; }"
    with rules(site.host if where == "before the agent" else site.pay, losing.replace("{}", "numgen inc mod 3 0 drop")):
        site.internet.ip("link", "set", "eth0", "gso_max_segs", "1")
        for _ in range(3):
            assert works_at_once(site.pay, OUTSIDE, "-many", 6, tcp=True, last=MANY - 1)


@pytest.mark.parametrize("library", ["glibc", "musl"])
def test_the_c_libraries_work_with_a_search_list(site, library, tmp_path):
    build_clients(tmp_path)
    (tmp_path / "resolv.conf").write_text(f"nameserver {NEAR}\nsearch a.test b.test example.com\noptions ndots:5\n")
    script = f'mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && exec {tmp_path}/{library} "$0"'
    for name in ("{}-alias.example.com", "{}-alias.short"):
        number = next(_numbers)
        found = site.pay.run("unshare", "--mount", "sh", "-c", script, name.format(number)).stdout.split()
        assert sorted(found) == [address(number), address(number, 6)]
        assert site.pay.call(lambda found=found: all(map(first_packet_passes, found)))


@pytest.mark.parametrize("server", [AGENT, OUTSIDE])
def test_the_target_of_a_cached_alias_is_allowed(site, server):
    number = next(_numbers)
    site.pay.call(lambda: look_up(server, f"{number}-cname.example.com"))
    site.pay.call(lambda: look_up(server, f"{number}.example.org"))
    assert site.pay.call(lambda: first_packet_passes(address(number)))


@pytest.mark.parametrize("words", ["-stray", "-alias-stray", "-wrongid", "-wrongname"])
def test_false_records_and_answers_allow_nothing(site, words):
    number = next(_numbers)
    site.pay.call(lambda: look_up(OUTSIDE, f"{number}{words}.example.com"))
    assert not is_denied(site.pay, number)
    assert is_denied(site.pay, number + 1)


@pytest.mark.parametrize(("server", "domain"), [(UNNAMED, "example.com"), (OUTSIDE, "example.org")])
@pytest.mark.parametrize("tcp", [False, True], ids=["udp", "tcp"])
def test_other_resolvers_and_other_names_allow_nothing(site, server, domain, tcp):
    number = next(_numbers)
    answer = site.pay.call(lambda: look_up(server, f"{number}.{domain}", tcp=tcp))
    assert dns.addresses_in(answer) == [address(number)]
    assert is_denied(site.pay, number)


@pytest.mark.parametrize("tcp", [False, True], ids=["udp", "tcp"])
def test_an_unreadable_answer_passes_unchanged(site, tcp):
    name = "1-garbage.example.com"
    assert [site.pay.call(lambda: look_up(OUTSIDE, name, tcp=tcp))] == dns.responses(dns.question(name))


def queued(host):
    """How many packets the kernel has given to the agent."""
    fields = host.run("cat", QUEUES).stdout.split()
    return int(fields[7])


def test_answers_to_other_pods_are_not_held_but_count_for_a_later_policy(site):
    # A resolver's FIN for an earlier test would count.
    wait_until(lambda: not site.pay.run("ss", "-Htn").stdout, what="the end of earlier connections")
    number, before = next(_numbers), queued(site.host)
    late, _ = site.host.add_container("late")
    late.call(lambda: look_up(OUTSIDE, f"{number}.late.example.org"))
    assert queued(site.host) == before
    site.host.apply_policy('policies: {late: {for: app=late, out: [{to: "domain:*.late.example.org"}]}}')
    wait_until(lambda: not is_denied(late, number), what="the address from before the policy")
    assert is_denied(late, number + 1)


@pytest.mark.long
def test_the_first_connection_works_through_the_embedded_dns_of_docker(pair, tmp_path):
    host, internet = pair
    clients, servers = build_clients(tmp_path), dns.connect_to_internet(internet, host)
    with dns.resolver(internet, *servers), dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        host.apply_policy(POLICY)
        docker.start("pay", clients, "--label=app=pay", f"--dns={AGENT}")
        assert "127.0.0.11" in docker("exec", "pay", "cat", "/etc/resolv.conf").stdout
        for client, domain in itertools.product(CLIENTS, ("example.com", "example.org")):
            number = next(_numbers)
            script = f"{client} {number}-alias.{domain} | grep -x {address(number)} && ping -c1 -W1 {address(number)}"
            result = docker("exec", "pay", "sh", "-c", script, check=False)
            assert result.stdout and (result.returncode == 0) == (domain == "example.com"), result


def test_a_new_resolver_of_the_host_counts(site):
    dns.set_resolvers(site.host, OUTSIDE, OUTSIDE_6, CACHE, NEAR, FAR, UNNAMED)
    wait_until(lambda: works_at_once(site.pay, UNNAMED), what="the new resolver")
    dns.set_resolvers(site.host, OUTSIDE, OUTSIDE_6, CACHE, NEAR, FAR)
    wait_until(lambda: not works_at_once(site.pay, UNNAMED), what="the end of the resolver")


def test_a_flood_of_one_pod_takes_nothing_from_another(site):
    noisy, _ = site.host.add_container("noisy", {"app": "pay"})
    before = queued(site.host)
    flood = sys.executable, "-c", FLOOD, NEAR, dns.question("1-many.example.com").hex()
    with preferred(site.host), running(noisy.start(*flood)):
        wait_until(lambda: queued(site.host) > before + 1000, what="the flood")
        for _ in range(20):
            assert works_at_once(site.pay, OUTSIDE)

    # On a busy machine, the resolver is too slow to reach the limit. Repeating one large response costs no time.
    with (
        site.internet.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as server,
        noisy.call(lambda: dns.connected(OUTSIDE)) as client,
    ):
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.settimeout(30)
        server.bind((OUTSIDE, 53))
        client.send(dns.question("1.example.com"))
        query, source = server.recvfrom(512)
        response = dns.responses(query)[0].ljust(30_000)

        def is_reported():
            for _ in range(200):
                server.sendto(response, source)
            return "noisy exceeds" in site.host.weavemesh("status", check=False).stdout

        wait_until(is_reported, what="the problem")


def test_marks_of_other_programs_change_nothing(site):
    """Firewalls set the marks of all packets, for example from those of their connections."""

    def passes_on_loopback():
        with socket.socket(type=socket.SOCK_DGRAM) as own:
            own.settimeout(20)
            own.bind(("127.0.0.1", 0))
            own.sendto(b"x", own.getsockname())
            return own.recv(1) == b"x"

    marking = "chain marking {{ type route hook output priority mangle; oif lo meta mark set {}; }}"
    with rules(site.host, marking.format(53)):
        assert site.host.call(passes_on_loopback)
    with rules(site.host, marking.format(0)):
        site.host.nft("flush set inet weavemesh-domains alive")
        wait_until(lambda: "elements = { 53 " in site.host.nft("list ruleset"), what="the holding")


def test_the_table_is_restored(site):
    site.host.nft("delete table inet weavemesh-domains")
    wait_until(lambda: "elements = { 53 " in site.host.nft("list ruleset"), what="the table")
    assert works_at_once(site.pay, OUTSIDE)
    site.host.run("nft", "--check", "--file", "-", stdin=listed_without_queue(site.host))


def listed_without_queue(host):
    """`nft` lists the target of iptables as `queue`, which a kernel that needs this target does not take."""
    return host.nft("list table inet weavemesh-domains").replace("queue num 6783 bypass", "accept")


@contextmanager
def frozen(host):
    pid = str(host.status()["agent"]["pid"])
    host.run("kill", "-STOP", pid)
    try:
        yield pid
    finally:
        host.run("kill", "-CONT", pid, check=False)


def test_a_frozen_agent_stops_holding_and_learns_afterwards(site):
    number = next(_numbers)
    with frozen(site.host):
        alive = "list set inet weavemesh-domains alive"
        wait_until(lambda: "elements" not in site.host.nft(alive), what="the end of the holding")
        site.pay.call(lambda: look_up(OUTSIDE, f"{number}.example.com"))
        assert is_denied(site.pay, number)
    wait_until(lambda: not is_denied(site.pay, number), what="the address")
    wait_until(lambda: "elements" in site.host.nft(alive), what="the holding")
    assert works_at_once(site.pay, OUTSIDE)


def test_dns_and_known_addresses_survive_the_agent(site):
    known, in_gap, later = (next(_numbers) for _ in range(3))
    site.pay.call(lambda: look_up(OUTSIDE, f"{known}.example.com"))
    with ExitStack() as stack:
        lasting = [
            stack.enter_context(site.pay.call(lambda at=at: dns.connected(at, tcp=True))) for at in (OUTSIDE, OUTSIDE_6)
        ]
        waiting = stack.enter_context(site.pay.call(lambda: dns.connected(NEAR)))
        with frozen(site.host) as pid:  # so it is killed in the middle of a look-up
            waiting.send(dns.question(f"{in_gap}.example.com"))
            site.host.run("kill", "-9", pid)
        wait_until(lambda: not site.host.run("cat", QUEUES).stdout, what="the agent's end")
        dns.exchange(waiting, dns.question(f"{in_gap}.example.com"))
        for server, tcp in itertools.product((OUTSIDE, CACHE, NEAR), (False, True)):
            site.pay.call(lambda server=server, tcp=tcp: look_up(server, f"{in_gap}.example.com", tcp=tcp))
        assert not is_denied(site.pay, known)
        assert is_denied(site.pay, in_gap)

        site.host.weavemesh("up")
        assert works_at_once(site.pay, OUTSIDE) and works_at_once(site.pay, AGENT)
        assert not is_denied(site.pay, known)
        for client in lasting:  # the new agent does not know where their messages begin
            with pytest.raises(ConnectionResetError):
                dns.exchange(client, dns.question(f"{later}.example.com"))
    assert works_at_once(site.pay, OUTSIDE, tcp=True)


def test_a_new_agent_updates_the_tables_in_place(site):
    """Deleting a table drops all held responses. The table of the policies is replaced before any are held."""

    def handles():
        tables = (item["table"] for item in json.loads(site.host.nft("-j", "list tables"))["nftables"][1:])
        return {table["name"]: table["handle"] for table in tables if "weavemesh-policy" not in table["name"]}

    def fallback_rules():
        return site.host.run("nft", "--handle", "list table inet weavemesh-fallback", check=False).stdout

    rules, before = wait_until(fallback_rules, what="the last table"), handles()
    site.host.restart_agent()
    wait_until(lambda: handles() != before or fallback_rules() != rules, what="the last table to be written")
    assert handles() == before


@pytest.mark.long
def test_a_node_local_cache_works_on_a_kernel_without_fib(site, tmp_path):
    site.host.weavemesh("stop")
    leave_out(site.host, tmp_path, "fib")
    try:
        site.host.weavemesh("up")
        wait_until(lambda: "fib" not in site.host.nft("list ruleset"), what="the new rules")
        assert works_at_once(site.pay, CACHE) and works_at_once(site.pay, CACHE, tcp=True)
        assert works_at_once(site.pay, NEAR)
        assert is_denied(site.pay, next(_numbers))
    finally:
        del site.host.environment["PYTHONPATH"]
        site.host.restart_agent()


@pytest.mark.long
def test_the_status_says_if_another_program_has_the_queue(site):
    site.host.weavemesh("stop")
    with site.host.call(lambda: PacketQueue(6783)):
        site.host.weavemesh("up", check=False)
        assert "answers-not-held" in codes_of(site.host)
        site.pay.call(lambda: look_up(OUTSIDE, "1.example.com"))
    wait_until_well(site.host)
    wait_until(lambda: works_at_once(site.pay, OUTSIDE), what="the holding")
