"""Tests which kind of name wins a collision, and which names exist, with a real directory."""

import asyncio
from itertools import combinations

import dns.message
import dns.rcode
import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, OWN_BLOCK, Host
from tests.unit.weavemesh.sample_pool import UNIVERSE
from weavemesh.containers.dns import search_walks
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.zone import Zone
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.clusters import Cluster
from weavemesh.mesh.directory.model import Description, Entry, Neighbors

CLIENT, THIRD, OUTSIDE = OWN_BLOCK[9], LIARS_BLOCK[1], UNIVERSE[-1] + 9


class Mesh:
    """CLIENT belongs to the Compose project shop. OTHER is the node host2 of the cluster west, and LIAR is host3."""

    def __init__(self, host, directory):
        self.host, self.directory, self.entries = host, directory, {OTHER: [], LIAR: []}
        host.documents.reachable, host.documents.clusters[OTHER] = (OTHER, LIAR), Cluster("id", "west")
        self.call(OTHER, "host2")
        self.call(LIAR, "host3")
        self.on_bridge = set()
        client = Description("client", project="shop", has_resolver=True, neighbors=Neighbors((self.on_bridge,)))
        client = replace(client, searches_dotted_names=True)
        directory.put("client", Entry(CLIENT, "client", "container", description=client))
        services = ServiceNames(directory)
        self.zone = Zone(directory, services=services, domain="mesh.internal", mesh=lambda: (UNIVERSE,))

    def call(self, peer, nickname):
        self.host.documents.members[peer] = nickname
        self.host.table.answered(peer)
        self.host.table.changed(peer)
        self.host.table._call_watchers()

    def publish(self, peer, *fields, **more):
        entries = self.entries[peer]
        entries.append(Entry(*fields, **more))
        self.host.say_bytes(peer, document.encode(entries, services=document.service_groups(entries, "west"))[0])
        return [str(entries[-1].address)]

    def sign(self, name, target):
        self.zone.signed = SignedDns(names={f"{name}.mesh.internal": (target,)}).within("mesh.internal")
        return [target]

    def add_host(self, name):
        self.call(OTHER, nickname := "host2" if name in (OTHER, "host2.west") else name)
        return self.publish(OTHER, FAR, nickname, "host")

    def claim(self, kind, name):
        """Give `name` to something of this kind, and return its addresses."""
        return {
            "project": lambda: self.publish(
                LIAR, THIRD, "a", "container", description=Description("a", project="shop", aliases=(name,))
            ),
            "file": lambda: self.sign(name, "192.0.2.1"),
            "host": lambda: self.add_host(name),
            "export": lambda: self.publish(OTHER, FAR + 1, "b", "pod", "shop", exports={"db": False}),
            "on-host": lambda: self.publish(OTHER, FAR + 2, "db", "container"),
            "pod": lambda: self.publish(LIAR, THIRD + 1, name, "pod", "any"),
            "added": lambda: self.publish(LIAR, THIRD + 2, name, "custom"),
            "outside": lambda: self.publish(LIAR, OUTSIDE, name, "custom"),
            "bridge": lambda: self.on_bridge.add(name) or [],
            "service": lambda: self.publish(
                LIAR, THIRD + 3, "c", "container", description=Description("c", project="x", aliases=(name,))
            ),
        }[kind]()

    def ask(self, name, kind="A", client=CLIENT):
        return self.zone.answer(dns.message.make_query(name, kind), client)

    def find(self, name):
        answer = self.ask(f"{name}.mesh.internal").answer
        return sorted(str(record) for rrset in answer for record in rrset if hasattr(record, "address"))


@pytest.fixture
def play(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", id)

    def run(scenario):
        async def main(directory, _):
            scenario(Mesh(host, directory))

        host = Host(tmp_path)
        asyncio.run(host.run(main))

    return run


ORDERS = {
    "db": ("project file host=pod=added outside bridge service", ""),
    "db.shop": ("file project host=pod=added outside bridge service", ""),
    "host2.west": ("file project host=pod=added bridge service", "outside"),
    "db.host2": ("file on-host bridge", "project pod added outside service"),
    "db.shop.west.svc": ("file project export", "host pod added outside bridge service"),
    OTHER: ("file host", "project pod added outside bridge service"),
}
"""For each form of name: the kinds in order, of which equal ones share the name, and the kinds that never get it."""


def collisions():
    for name, (order, never) in ORDERS.items():
        ranks = {kind: rank for rank, kinds in enumerate(order.split()) for kind in kinds.split("=")}
        for pair in combinations([*ranks, *never.split()], 2):
            winners = [kind for kind in pair if kind in ranks and ranks[kind] == ranks[pair[0]]]
            yield pytest.param(name, pair, winners, id=" ".join((name, *pair)))


@pytest.mark.parametrize(("name", "kinds", "winners"), [*collisions()])
def test_each_kind_of_name_collides_with_each_other(play, name, kinds, winners):
    def scenario(mesh):
        addresses = {kind: mesh.claim(kind, name) for kind in kinds}
        assert mesh.find(name) == sorted(address for kind in winners for address in addresses[kind])

    play(scenario)


def test_a_host_does_not_hide_a_dotted_name_that_the_project_has_on_this_host(play):
    def scenario(mesh):
        api = Description("api", project="shop", aliases=("api.host2",))
        mesh.directory.put("api", Entry(CLIENT + 1, "api", "container", description=api))
        assert mesh.find("api.host2") == [str(CLIENT + 1)]

    play(scenario)


@pytest.mark.parametrize("kind", ["pod", "added", "outside", "service"])
def test_an_alias_of_an_export_without_ready_pods_has_no_address(play, kind):
    def scenario(mesh):
        mesh.claim(kind, "db.shop.svc")
        mesh.sign("db", "db.shop.svc")
        assert mesh.find("db") == []
        assert bool(mesh.directory.conflict(mesh.entries[LIAR][0])) == (kind in ("added", "outside"))

    play(scenario)


@pytest.mark.parametrize(
    ("rival", "third_host", "expected"),
    [
        ("service", "host3", "shop-api-1"),
        *((rival, "host3", "shop-api-1.host2") for rival in ("pod", "added", "file", "project")),
        ("pod", "host2", f"shop-api-1.{OTHER}"),
    ],
)
def test_a_reverse_name_leads_back_to_its_address_alone(play, rival, third_host, expected):
    def scenario(mesh):
        addresses = mesh.publish(OTHER, FAR, "shop-api-1", "container")
        mesh.claim(rival, "shop-api-1")
        mesh.call(LIAR, third_host)
        assert str(mesh.ask(FAR.reverse_pointer, "PTR").answer[0][0]) == f"{expected}.mesh.internal."
        assert mesh.find(expected) == addresses

    play(scenario)


@pytest.mark.parametrize(
    ("kind", "parents"),
    [
        ("export", "svc shop.svc west.svc shop.west.svc west"),
        *((kind, "example.com com") for kind in ("file", "host")),
        *((kind, "example.com com com.host3") for kind in ("pod", "added", "outside", "service")),
    ],
)
def test_a_name_with_names_below_it_exists_unless_that_ends_a_containers_search(play, kind, parents):
    def scenario(mesh):
        mesh.claim(kind, "a.example.com")
        for name in parents.split():
            for response in (mesh.ask(f"{name}.mesh.internal", client=FAR), mesh.ask(f"{name}.mesh.internal", "NS")):
                assert (response.rcode(), response.answer) == (dns.rcode.NOERROR, []), name
            assert mesh.ask(f"no.{name}.mesh.internal", "NS").rcode() == dns.rcode.NXDOMAIN
        assert mesh.ask("example.com.mesh.internal").rcode() == dns.rcode.NXDOMAIN

    play(scenario)


def test_a_mesh_without_kubernetes_reserves_no_names_for_exports(play):
    def scenario(mesh):
        del mesh.host.documents.clusters[OTHER]
        mesh.call(OTHER, "host2")
        assert mesh.claim("added", "api.prod.svc") == mesh.find("api.prod.svc")

    play(scenario)


def test_only_its_own_project_takes_an_alias_for_a_public_domain(play):
    def scenario(mesh):
        mesh.claim("service", "example.com")
        assert mesh.find("example.com") == []
        assert mesh.claim("project", "example.com") == mesh.find("example.com")
        plain = mesh.publish(
            LIAR, THIRD + 4, "d", "container", description=Description("d", project="", aliases=("example.org",))
        )
        assert mesh.find("example.org") == plain

    play(scenario)


def test_a_wildcard_does_not_answer_for_a_name_with_the_search_domain_appended(play, monkeypatch):
    def scenario(mesh):
        def exists(name, client=CLIENT):
            return mesh.ask(name, client=client).rcode() == dns.rcode.NOERROR

        names, wildcards = {"db.lab.home.example.com": ("192.0.2.2",)}, {"*.home.example.com": ("192.0.2.1",)}
        mesh.zone.signed = SignedDns(names=names, wildcard_names=wildcards).within("mesh.internal")
        for name in ("example.org", "wiki", "db.lab"):
            assert not exists(f"{name}.mesh.internal")
        assert not exists("example.org.home.example.com")
        assert not exists("example.org.lab.home.example.com")
        assert exists("example.org.home.example.com", client=CLIENT + 1)
        assert all(exists(f"{name}.home.example.com") for name in ("wiki", "db.lab", "api.test"))
        monkeypatch.setattr(search_walks, "WINDOW_S", -1)
        assert exists("example.org.home.example.com")

    play(scenario)


def test_a_wildcard_for_the_hosts_search_domain_gives_its_programs_only_names_of_one_label(play):
    def scenario(mesh):
        def exists(name, client=OWN_BLOCK[1]):
            response = mesh.ask(f"{name}.home.example.com", client=client)
            return response and response.rcode() == dns.rcode.NOERROR

        wildcards = dict.fromkeys(("*.home.example.com", "*.lab.home.example.com"), ("192.0.2.1",))
        signed = SignedDns(wildcard_names=wildcards).within("mesh.internal")
        mesh.zone.signed, mesh.zone.host_addresses = signed.sparing(["vpn.eu.home.example.com"]), {OWN_BLOCK[1]}
        assert exists("example.org")
        mesh.zone.host_search = lambda: {"home.example.com"}
        assert exists("example.org") is False
        assert exists("wiki") and exists("api.lab") and exists("api.test", client=CLIENT)
        # The host's target is forwarded.
        assert exists("vpn.eu") is None

    play(scenario)
