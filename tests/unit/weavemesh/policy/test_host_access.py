"""`why` and the denials explain the policies for hosts, and say where they do not apply."""

import asyncio
from ipaddress import IPv4Address, ip_network

import dpkt
import pytest

from tests.unit.weavemesh.directory_host import FAR, OTHER, Host
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.base.request import Poll
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.mesh.directory.model import DEVICE_LABEL, Description, Entry, PublishedPort
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.policy import host_access
from weavemesh.policy.requests import ConnectionRequest

OWN, EXPOSED, LAN, OFFICE = IPv4Address("10.32.0.1"), IPv4Address("10.32.0.2"), "192.0.2.1", "172.20.0.2"
PUBLISHING = Description(
    "id", published=(PublishedPort("tcp", "0.0.0.0", 8080, 80),), engine_forwards_ports=True, bridged=("172.18.0.2/16",)
)
ENTRIES = (
    Entry(IPv4Address("10.32.0.9"), "web", "container", labels={"app": "web"}, description=PUBLISHING),
    Entry(IPv4Address("10.32.0.10"), "laptop", "container", labels={DEVICE_LABEL: "true", "role": "admin"}),
)
RULES = [{"from": "role=admin", "ports": "tcp/22"}, {"from": ["host:*", "app=far"], "ports": "tcp/23"}]
SERVERS = {"policies": {"servers": {"for": "host:*", "in": RULES}}}


class Agent:
    """The protected host `host1`, with a container and a device. `vps` has a container, and states `config`."""

    def __init__(self, host, directory, pool, monkeypatch):
        self.parts = parts = PolicyParts(host, directory, pool)
        monkeypatch.setattr(pool, "address_of", {HOST_IDENT: OWN, EXPOSED_IDENT: EXPOSED}.get)
        monkeypatch.setattr(host_access, "_is_local", lambda address: str(address) in (LAN, OFFICE, str(EXPOSED)))
        monkeypatch.setattr(parts.sources, "config_of", lambda _: self.config)
        for entry in (*ENTRIES, Entry(OWN, "host1", "host")):
            directory.put(HOST_IDENT if entry.kind == "host" else entry.name, entry)
        phone = Entry(FAR + 1, "phone", "container", labels={DEVICE_LABEL: "true", "role": "guest"})
        host.say(OTHER, Entry(FAR - 1, "vps", "host"), Entry(FAR, "far", "container", labels={"app": "far"}), phone)
        self.directory = directory
        self.apply(SERVERS["policies"])

    def apply(self, policies):
        """Give both hosts a mesh file with these policies."""
        self.parts.sources.set_signed([{"policies": policies}])
        applied = self.parts.sources.without_twins
        self.config = ConfigSummary(fingerprint=applied.fingerprint, hosts_fingerprint=applied.hosts_fingerprint)

    def route(self, role, gateway=None):
        network = ip_network("172.20.0.0/24")
        self.parts.peers.routes.set([RoutedNetwork(network, role, gateway, (network,))])

    async def ingress(self, client, server, port=22):
        request = ConnectionRequest(client=client, server=str(server), protocol="tcp", port=port)
        return (await self.parts.service.evaluate(request)).ingress.line("ingress")


@pytest.fixture
def run(tmp_path, monkeypatch):
    def run(check):
        host = Host(tmp_path)
        host.documents.members, host.documents.reachable = {OTHER: "vps"}, (OTHER,)
        asyncio.run(host.run(lambda directory, pool: check(Agent(host, directory, pool, monkeypatch))))

    return run


def test_each_client_gets_the_verdict_of_its_way_to_the_host(run):
    cases = [
        ("laptop", OWN, 22, "allowed: servers allows it"),
        ("laptop", "vps", 22, "allowed: servers allows it"),
        ("laptop", "vps", 80, "denied: servers restricts connections to vps"),
        ("web", "vps", 22, "add an ingress rule for app=web and tcp/22 to servers"),
        ("vps", OWN, 22, "add an ingress rule for host:vps and tcp/22 to servers"),
        ("web", LAN, 22, "denied: servers restricts connections to host1"),
        ("172.18.0.2", LAN, 22, "add an ingress rule for app=web"),
        ("far", EXPOSED, 22, "denied: servers restricts connections to host1"),
        ("far", OFFICE, 22, "denied: servers restricts connections to host1"),
        ("vps", OWN, 23, "allowed: servers allows it"),
        ("vps", OFFICE, 23, "denied: at 172.20.0.2, host1 cannot tell vps from the Docker containers there"),
        ("far", OFFICE, 23, "unknown: servers allows it, unless it is a Docker container"),
        ("far", LAN, 22, "allowed: the policies for host1 do not apply"),
        ("203.0.113.7", LAN, 22, "allowed: the policies for host1 do not apply"),
        ("172.20.0.9", "vps", 22, f"add an ingress rule for the network {EXPOSED}/32 and tcp/22 to servers"),
        ("far", OWN, 6783, "allowed: no policy restricts the mesh's own traffic"),
        ("far", OWN, 8080, "do not apply, because web publishes this port"),
        ("laptop", OWN, 8080, "denied: web publishes this port"),
    ]

    async def check(agent):
        agent.route("gateway")
        for client, server, port, words in cases:
            assert words in await agent.ingress(client, server, port), (client, server, port)

    run(check)


def test_a_rule_leads_another_hosts_device_to_a_published_port(run):
    async def check(agent):
        assert "add an ingress rule for role=guest and tcp/8080 to servers" in await agent.ingress("phone", OWN, 8080)
        agent.apply({"servers": {"for": "host:*", "in": "any"}})
        assert "allowed: servers allows it" in await agent.ingress("phone", OWN, 8080)
        assert "its own host's published ports" in await agent.ingress("laptop", OWN, 8080)

    run(check)


def test_an_address_behind_a_protected_gateway_may_be_its_own(run):
    async def check(agent):
        agent.route("client", OTHER)
        assert "unknown: if 172.20.0.9 is an address of vps itself" in await agent.ingress("web", "172.20.0.9")
        assert "is outside the mesh" in await agent.ingress("laptop", "172.20.0.9")

    run(check)


@pytest.mark.parametrize(
    ("stated", "words", "for_device"),
    [
        (None, "allowed: vps runs an older release, which ignores servers", "allowed"),
        ("", "allowed: vps does not apply servers", "allowed"),
        ("0123456789ab", "unknown: vps does not apply the same mesh file", "unknown"),
    ],
)
def test_a_host_is_judged_by_the_policies_that_it_states(run, stated, words, for_device):
    async def check(agent):
        agent.config = ConfigSummary(fingerprint=agent.config.fingerprint, hosts_fingerprint=stated)
        assert words in await agent.ingress("web", "vps")
        assert f"is {for_device}" in await agent.ingress("laptop", "vps")
        assert "is denied" in await agent.ingress("laptop", "vps", 80)

    run(check)


@pytest.mark.parametrize("destination", ["172.18.0.1", "224.0.0.251"])
def test_a_denial_on_a_bridge_names_the_container_the_host_and_the_policy(run, destination):
    async def check(agent):
        ends = {"src": IPv4Address("172.18.0.2").packed, "dst": IPv4Address(destination).packed}
        packet = dpkt.ip.IP(**ends, p=6, data=dpkt.tcp.TCP(sport=40000, dport=22))
        agent.parts.enforcer.denials.add(LoggedPacket("in", bytes(packet)))
        (denial,) = (await agent.parts.service.denials(Poll())).denials
        assert (denial.client.name, denial.server.name, denial.policies) == ("web", "host1", ("servers",))

    run(check)


@pytest.mark.parametrize("for_hosts", [{}, {"servers": {"for": "host:*", "in": "any"}}])
def test_a_port_that_the_agent_forwards_is_left_to_its_containers_policies(run, for_hosts):
    async def check(agent):
        description = Description("pid", published=(PublishedPort("tcp", "0.0.0.0", 9090, 90),))
        shop = Entry(IPv4Address("10.32.0.11"), "shop", "container", labels={"app": "shop"}, description=description)
        agent.directory.put("shop", shop)
        agent.apply(for_hosts | {"shop": {"for": "app=shop", "in": "none"}})
        for client in ("far", "web", "phone") if for_hosts else ("far", "web"):
            line = await agent.ingress(client, OWN, 9090)
            assert "unknown: shop publishes this port" in line and "10.32.0.11 tcp/90`" in line, client
        # Its own host does not let the device's packets leave.
        agent.apply({"shop": {"for": "app=shop", "in": "none"}})
        assert "is denied" in await agent.ingress("phone", OWN, 9090)
        agent.apply({})
        assert "is allowed" in await agent.ingress("far", OWN, 9090)

    run(check)


def test_another_hosts_port_is_in_doubt_only_if_a_container_there_may_have_ingress_rules(run):
    async def check(agent):
        request = ConnectionRequest(client="web", server="vps", protocol="tcp", port=9090)
        for policy, is_in_doubt in [
            ({"for": "app=far", "in": "none"}, True),
            ({"for": "app=far", "out": "none"}, False),
            ({"for": "app=web", "in": "none"}, False),
            ({"for": "role=guest", "in": "none"}, False),
        ]:
            agent.apply({"only": policy})
            evaluation = await agent.parts.service.evaluate(request)
            assert (evaluation.ingress.allowed, evaluation.may_be_published) == (True, is_in_doubt), policy
        agent.config = ConfigSummary(fingerprint="0" * 16, hosts_fingerprint="", has_local_policies=True)
        assert (await agent.parts.service.evaluate(request)).may_be_published

    run(check)
