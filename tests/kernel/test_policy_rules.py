"""The rules for network policies in a real kernel.

`test_policy_packets` compares their verdicts with the text of the API. This is about changes, and how the rules look.
"""

import asyncio
import os
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import IPv4Address

import pytest

from gossip import PeerName
from tests.toolkit.policy_exchange import MESH, PodHost, exchange_under_load, from_pods, network_policy
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables import ruleset as nftables
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies

pytestmark = pytest.mark.root

PORT = 5432
HOPS_MAX = 5
DB = {"app": "db"}
OPEN = network_policy("access", DB, ingress=[{}])
CLOSED = network_policy("access", DB)
FOR_WEB = network_policy("access", DB, ingress=[from_pods(app="web")])


class Scene:
    """A host with the pods web and db. Each has an open UDP socket."""

    def __init__(self, lab):
        self.host = PodHost(lab, ["web", "db"])
        self.rules = PolicyRules(is_enforced=True)
        self._processors = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(self._processors)})  # so packets arrive in the order in which they are sent
        self._sockets = {name: self.host.pods[name].call(partial(udp_socket, PORT)) for name in ("web", "db")}
        self._probe = self.host.machine.call(udp_socket)
        for name, pod in self.host.pods.items():  # packets that wait for a neighbor's address are overtaken
            assert pod.answers(str(self.host.addresses[name] - 1)), f"{name} does not reach its host"

    def close(self):
        os.sched_setaffinity(0, self._processors)
        for one in (*self._sockets.values(), self._probe):
            one.close()

    def enforce(self, *documents):
        """Bring these policies into force, as an agent that has just started."""
        entries = [self.host.entry(name, app=name) for name in self.host.pods]
        self.rules.set_policies(Policies(tuple(policy for one in documents for policy in read(one))))
        self.rules.set_mesh((MESH,))
        self.rules.set_pods(PeerName("host"), entries)
        self.rules.set_own({entry.address: entry for entry in entries})

        async def main():
            guard = NftTableGuard(claims.POLICY, kernel=HostKernel())
            running = asyncio.ensure_future(guard.run())  # noqa: TID251
            guard.declare(self.rules.table())
            await guard.wait_applied()
            running.cancel()

        self.host.machine.call_async(main)

    def arrives(self, client, server):
        """Whether a datagram of an old or new connection arrives before several later ones from the host.

        Several, because a packet can wait behind later ones on each hop.
        """
        address = str(self.host.addresses[server]), PORT
        self._sockets[client].sendto(b"from a pod", address)
        for _ in range(HOPS_MAX):
            self._probe.sendto(b"from the host", address)
            if self._sockets[server].recv(100) == b"from a pod":
                assert self._sockets[server].recv(100) == b"from the host"
                return True
        return False


def udp_socket(port=0):
    one = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    one.bind(("", port))
    one.settimeout(30)
    return one


@pytest.fixture
def scene(lab):
    scene = Scene(lab)
    yield scene
    scene.close()


def test_exchanging_rules_loses_and_leaks_nothing(lab):
    outcome = exchange_under_load(lab, 100)
    assert (outcome.lost, outcome.leaked) == (0, 0)
    assert outcome.allowed > 100 and outcome.denied > 100


def test_a_stricter_policy_ends_open_connections(scene):
    scene.enforce(OPEN)
    assert scene.arrives("web", "db") and scene.arrives("db", "web")
    scene.enforce(CLOSED)
    assert not scene.arrives("web", "db")
    assert not scene.arrives("db", "web"), "answers belong to the connection"
    scene.enforce(FOR_WEB)
    assert scene.arrives("db", "web") and scene.arrives("web", "db")


def test_a_restarted_agent_judges_the_connections_that_old_rules_allowed(scene):
    scene.enforce(OPEN)
    assert scene.arrives("web", "db")
    assert nftables_of(scene.host.machine) == [f"{claims.POLICY.name}-a"]
    scene.rules = PolicyRules(is_enforced=True)  # numbers its rules from the beginning
    scene.enforce(CLOSED)
    assert not scene.arrives("web", "db")
    assert nftables_of(scene.host.machine) == [f"{claims.POLICY.name}-b"]


def test_an_idle_connection_is_judged_again_when_the_number_of_the_rules_repeats(scene):
    web, db = (scene.host.entry(name, app=name) for name in ("web", "db"))
    scene.enforce(FOR_WEB)

    async def main():
        guard = NftTableGuard(claims.POLICY, kernel=HostKernel())
        running = asyncio.ensure_future(guard.run())  # noqa: TID251
        guard.declare(scene.rules.table())
        await guard.wait_applied()
        names = nftables.tables()
        assert scene.arrives("web", "db")
        for _ in range(64):
            for pods in ([web, db], [db]):
                scene.rules.set_pods(PeerName("host"), pods)
                guard.declare(scene.rules.table())
        await guard.wait_applied()
        assert not scene.arrives("web", "db")
        assert nftables.tables() == names, "the table is not replaced as a whole"
        running.cancel()

    scene.host.machine.call_async(main)


def test_rules_that_a_killed_agent_left_stay_until_there_are_new_ones(scene):
    scene.enforce(CLOSED)
    machine = scene.host.machine
    machine.nft(machine.nft("list ruleset").replace(f"{claims.POLICY.name}-a", f"{claims.POLICY.name}-b"))
    machine.nft(f"flush table inet {claims.POLICY.name}-a")  # the agent has ended while it was removing this table
    is_over = threading.Event()

    def send():
        with scene.host.pods["web"].call(udp_socket) as client:
            while not is_over.is_set():
                client.sendto(b"leaked", (str(scene.host.addresses["db"]), PORT + 1))

    with scene.host.pods["db"].call(partial(udp_socket, PORT + 1)) as server, ThreadPoolExecutor() as threads:
        sending = threads.submit(send)
        try:
            scene.enforce(CLOSED)
        finally:
            is_over.set()
        sending.result()
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.recv(100)
    assert nftables_of(machine) == [f"{claims.POLICY.name}-c"]


def test_a_network_can_have_many_exceptions(scene):
    exceptions = [f"10.0.{number}.0/24" for number in range(200)]
    for excepted, is_allowed in ((exceptions, True), ([*exceptions, f"{scene.host.addresses['web']}/32"], False)):
        scene.enforce(
            network_policy("access", DB, ingress=[{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": excepted}}]}])
        )
        assert scene.arrives("web", "db") == is_allowed


def test_observed_policies_count_denied_packets_but_let_them_pass(scene):
    scene.rules = PolicyRules(is_enforced=False)
    scene.enforce(CLOSED)
    assert scene.arrives("web", "db")
    count = partial(nftables.counted, f"{claims.POLICY.name}-a", "denied-in")
    assert scene.host.machine.call_async(count) == 1


def test_packets_of_untracked_connections_pass_only_to_pods_without_policies(scene):
    scene.host.machine.nft("add table ip test { chain pre { type filter hook prerouting priority raw; notrack; }; }")
    scene.enforce(FOR_WEB)
    assert not scene.arrives("web", "db") and scene.arrives("db", "web")


def test_isolated_pods_may_send_untracked_dns_queries_if_a_rule_allows_the_host(scene):
    """As those to the cache of Kubernetes on each node."""
    scene.host.machine.nft("add table ip test { chain pre { type filter hook prerouting priority raw; notrack; }; }")
    gateway = "10.32.1.1"
    with (
        scene.host.machine.call(partial(udp_socket, 53)) as dns,
        scene.host.machine.call(partial(udp_socket, 54)) as other,
        scene.host.pods["web"].call(udp_socket) as client,
    ):
        to_host = {"to": [{"ipBlock": {"cidr": f"{gateway}/32"}}], "ports": [{"protocol": "UDP", "port": 53}]}
        scene.enforce(network_policy("dns", {}, policyTypes=["Egress"], egress=[to_host]))
        client.sendto(b"no", (gateway, 54))
        client.sendto(b"query", (gateway, 53))
        assert dns.recv(100) == b"query"
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.recv(100)


def test_clearing_marks_keeps_the_bits_of_others(scene):
    scene.enforce(OPEN)
    assert scene.arrives("web", "db")
    machine = scene.host.machine
    machine.nft(
        "add table ip test { chain post { type filter hook postrouting priority 0; ct mark set ct mark | 0x5; }; }"
    )
    assert scene.arrives("web", "db")
    assert any(mark > 5 and mark & 5 == 5 for mark in marks(machine))
    assert machine.call(lambda: conntrack.clear_marks(claims.POLICY_MASK, 1 << 31)) == 1
    assert marks(machine) == {5}


def test_the_rules_read_like_the_policies(machine):
    db = Entry(IPv4Address("10.32.0.3"), "db-0", "pod", "shop", DB, (NamedPort("admin", "TCP", 8080),))
    web = Entry(IPv4Address("10.32.0.2"), "web-0", "pod", "shop", {"app": "web"})
    ports = [{"port": PORT}, {"port": "admin"}, {"protocol": "UDP", "port": 5000, "endPort": 5999}]
    outside = {"from": [{"ipBlock": {"cidr": "198.51.100.0/24", "except": ["198.51.100.7/32"]}}], "ports": ports[:1]}
    documents = [
        network_policy("db-access", DB, ingress=[{**from_pods(app="web"), "ports": ports}, outside]),
        network_policy("dns", {}, policyTypes=["Egress"], egress=[{"ports": [{"protocol": "UDP", "port": 53}]}]),
        {
            "apiVersion": "policy.networking.k8s.io/v1alpha2",
            "kind": "ClusterNetworkPolicy",
            "metadata": {"name": "lab"},
            "spec": {
                "tier": "Admin",
                "priority": 5,
                "subject": {"namespaces": {}},
                "ingress": [
                    {"action": "Pass", "from": [{"namespaces": {"matchLabels": {"team": "shop"}}}]},
                    {"action": "Deny", "from": [{"namespaces": {"matchLabels": {"team": "lab"}}}]},
                ],
            },
        },
    ]
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh((MESH,))
    rules.set_policies(
        Policies(tuple(one for document in documents for one in read(document)), {"shop": {"team": "shop"}})
    )
    rules.set_pods(PeerName("host"), [db, web])
    rules.set_own({db.address: db, IPv4Address("10.32.0.4"): None})
    table = rules.table()
    assert table is not None
    machine.call_async(lambda: nftables.apply(table))
    (exceptions,) = (one.name for one in table.chains if one.name.startswith("shop/db-access/in-"))
    machine.assert_nft_shows(
        r"""
        table inet weavemesh-policy {
            set team.shop/all {
                type ipv4_addr; comment "pods: all; namespaces: team=shop"; elements = { 10.32.0.2, 10.32.0.3 }
            }
            set known {
                type ipv4_addr; comment "everything in the mesh that is described"
                elements = { 10.32.0.2, 10.32.0.3 }
            }
            set team.lab/all { type ipv4_addr; comment "pods: all; namespaces: team=lab"; }
            set shop/app.web { type ipv4_addr; comment "pods: app=web; namespace: shop"; elements = { 10.32.0.2 }; }
            set port/admin.tcp {
                type ipv4_addr . inet_service; comment "ports with the name admin and TCP"
                elements = { 10.32.0.3 . 8080 }
            }
            map to-pods {
                type ipv4_addr : verdict
                elements = { 10.32.0.3 : goto to/10.32.0.3, 10.32.0.4 : goto to/10.32.0.4 }
            }
            map from-pods {
                type ipv4_addr : verdict
                elements = { 10.32.0.3 : goto from/10.32.0.3, 10.32.0.4 : goto from/10.32.0.4 }
            }
            map to-passed { type ipv4_addr : verdict; elements = { 10.32.0.3 : goto to/10.32.0.3/passed }; }
            map gated {
                type ipv4_addr : verdict
                elements = { 10.32.0.3 : goto through-gate, 10.32.0.4 : goto through-gate }
            }
            map gated-6 { type ipv6_addr : verdict; }
            chain egress {
                type filter hook prerouting priority dstnat + 10;
                ct mark & 0xbf000000 == 0x81000000 accept
                ip saddr != 10.32.0.0/12 ip daddr != 10.32.0.0/12 accept
                ct state invalid,untracked goto untracked-out
                ct original ip saddr vmap @from-pods
                goto allowed-out
            }
            chain untracked-out {
                icmpv6 type 133-136 accept
                ip saddr vmap @from-pods
            }
            chain denied-out {
                counter
                ct direction reply limit rate 100/second burst 100 packets log prefix "out-reply" group 6783 snaplen 352
                ct direction reply drop
                limit rate 100/second burst 100 packets log prefix "out" group 6783 snaplen 352
                drop
            }
            chain ingress {
                type filter hook forward priority filter - 10;
                ct mark 0xc1000000/8 accept
                ip saddr != 10.32.0.0/12 ip daddr != 10.32.0.0/12 accept
                ct state invalid,untracked goto untracked-in
                ct reply ip saddr vmap @to-pods
                goto allowed-in
            }
            chain untracked-in {
                icmpv6 type 133-136 ip6 hoplimit != 255 drop
                ip daddr vmap @to-pods
            }
            chain denied-in {
                counter
                ct direction reply limit rate 100/second burst 100 packets log prefix "in-reply" group 6783 snaplen 352
                ct direction reply drop
                limit rate 100/second burst 100 packets log prefix "in" group 6783 snaplen 352
                drop
            }
            chain allowed-out {
                ct mark set ct mark & 0x81ffffff | 0x81000000
                accept
            }
            chain allowed-in {
                ct mark & 0xbf000000 == 0x81000000 ct mark set ct mark & 0xc1ffffff | 0xc1000000
                accept
            }
            chain gate {
                type filter hook prerouting priority 2000;
                ip saddr vmap @gated
                ip daddr vmap @gated
                ip6 saddr vmap @gated-6
                ip6 daddr vmap @gated-6
            }
            chain through-gate {
                meta mark & 0xfffdffff == 0 meta mark set meta mark | 0x00400000
            }
            chain lab/in {
                ct state invalid,untracked goto denied-in
                ct original ip saddr 10.32.0.0/12 ct original ip saddr != @known goto denied-in
                ct original ip saddr @team.shop/all ct reply ip saddr vmap @to-passed
                ct original ip saddr @team.lab/all goto denied-in
            }
            chain shop/db-access/in {
                ct original ip saddr @shop/app.web meta l4proto tcp ct reply proto-src 5432 goto allowed-in
                ct original ip saddr @shop/app.web meta l4proto tcp ct reply ip saddr . ct reply proto-src \
                    @port/admin.tcp goto allowed-in
                ct original ip saddr @shop/app.web meta l4proto udp ct reply proto-src 5000-5999 goto allowed-in
                ct original ip saddr 198.51.100.0/24 jump shop/db-access/in-HASH
            }
            chain shop/db-access/in-HASH {
                ct original ip saddr 198.51.100.7 return
                meta l4proto tcp ct reply proto-src 5432 goto allowed-in
            }
            chain shop/dns/out {
                meta l4proto udp ct reply proto-src 53 goto allowed-out
                ct state untracked fib daddr type local udp dport 53 goto allowed-out
            }
            chain to/10.32.0.3 {
                jump lab/in
                goto to/10.32.0.3/passed
            }
            chain to/10.32.0.3/passed {
                jump shop/db-access/in
                ct original ip saddr 10.32.0.3 goto allowed-in
                goto denied-in comment "shop/db-0"
            }
            chain from/10.32.0.3 {
                jump shop/dns/out
                ct reply ip saddr 10.32.0.3 goto allowed-out
                goto denied-out comment "shop/db-0"
            }
            chain to/10.32.0.4 {
                goto denied-in
            }
            chain from/10.32.0.4 {
                goto denied-out
            }
        }
        """.replace("shop/db-access/in-HASH", exceptions)
    )


def marks(machine):
    """The marks of all connections."""
    return {int(mark) for mark in re.findall(r"mark=(\d+)", machine.run("conntrack", "-L").stdout)}


def nftables_of(machine):
    return machine.call(nftables.tables)
