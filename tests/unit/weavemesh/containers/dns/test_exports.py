"""Tests the pod names, reverse names and SRV records of exported Services, with a real directory."""

import asyncio

import dns.message
import dns.rcode
import pytest

from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, OTHER_BLOCK, OWN_BLOCK, ULA, Host
from tests.unit.weavemesh.sample_pool import UNIVERSE
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.wire import encode_truncated
from weavemesh.containers.dns.zone import Zone
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.clusters import Cluster
from weavemesh.mesh.directory.model import Endpoint, Entry, NamedPort
from weavemesh.mesh.peers.ipv6 import embedded_address

PORTS = (NamedPort("sql", "TCP", 5432), NamedPort("", "UDP", 53))
THIRD, FAR6 = LIARS_BLOCK[1], embedded_address(ULA, FAR)


def pod(address, *, namespace="shop", is_dual=False, ports=PORTS, **hostnames):
    """Return a pod with a hostname for each of its Services."""
    endpoints = {service: Endpoint(hostname, ports) for service, hostname in hostnames.items()}
    return Entry(address, "pod", "pod", namespace, exports=dict.fromkeys(hostnames, is_dual), endpoints=endpoints)


class Mesh:
    def __init__(self, host, directory):
        self.host, host.documents.reachable = host, (OTHER, LIAR)
        self.directory = directory
        self.zone = Zone(directory, services=ServiceNames(directory), domain="mesh.internal", mesh=lambda: (UNIVERSE,))

    def publish(self, peer, cluster, *pods):
        host = self.host
        host.documents.members[peer] = "n1"
        host.documents.clusters[peer] = Cluster(peer, cluster or None)
        host.table.answered(peer)
        host.table.changed(peer)
        host.table._call_watchers()
        host.say_bytes(peer, document.encode(pods, services=document.service_groups(pods, cluster))[0])

    def ask(self, name, kind):
        name = name.reverse_pointer if kind == "PTR" else f"{name}.svc.mesh.internal"
        return self.zone.answer(dns.message.make_query(name, kind), OWN_BLOCK[1])

    def find(self, name, kind="A"):
        """Return the records, or None for NXDOMAIN."""
        response = self.ask(name, kind)
        records = [str(record).removesuffix(".svc.mesh.internal.") for rrset in response.answer for record in rrset]
        return None if response.rcode() == dns.rcode.NXDOMAIN else sorted(records)


@pytest.fixture
def play(tmp_path):
    def run(scenario, **options):
        async def main(directory, _):
            scenario(Mesh(host, directory))

        host = Host(tmp_path, **options)
        asyncio.run(host.run(main))

    return run


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("DB-0.db.shop.west", "A", [FAR]),
        ("db-0.db.shop.west", "AAAA", [FAR6]),
        ("db-0.db.shop", "A", [THIRD, FAR]),
        ("db-0.db.shop.west", "SRV", []),
        ("db-1.db.shop.west", "A", None),
        ("10-32-0-71.all.shop.west", "A", [FAR + 1]),
        ("10-32-0-71.all.shop.west", "AAAA", []),
        ("10-32-0-71.api.shop.west", "A", None),
        (FAR, "PTR", ["db-0.db.shop.west"]),
        (FAR6, "PTR", ["db-0.db.shop.west"]),
        (FAR + 1, "PTR", ["10-32-0-71.all.shop.west"]),
        (THIRD, "PTR", ["db-0.db.shop"]),
        ("_sql._tcp.db.shop", "SRV", ["0 1 5432 db-0.db.shop", "0 1 5432 db-0.west.db.shop"]),
        ("_sql._tcp.db.shop.west", "SRV", ["0 1 5432 db-0.db.shop.west"]),
        ("_sql._tcp.api.shop", "SRV", ["0 1 5432 api.shop"]),
        ("_sql._tcp.api.shop.west", "SRV", ["0 1 5432 api.shop.west"]),
        ("db.shop", "SRV", ["0 1 5432 db-0.db.shop", "0 1 5432 db-0.west.db.shop"]),
        ("DB-0.west.db.shop", "A", [FAR]),
        ("db-0.west.db.shop", "AAAA", [FAR6]),
        ("db-0.west.db.shop", "SRV", []),
        ("10-32-0-71.west.all.shop", "A", [FAR + 1]),
        ("db-1.west.db.shop", "A", None),
        ("db-0.east.db.shop", "A", None),
        ("west.db.shop", "A", []),
        ("west.none.shop", "A", None),
        ("db.shop.west", "SRV", ["0 1 5432 db-0.db.shop.west"]),
        ("_sql._tcp.db.shop", "A", []),
        ("_tcp.db.shop", "SRV", []),
        ("_udp.db.shop", "SRV", None),
        ("_sql._udp.db.shop", "SRV", None),
        ("_web._tcp.db.shop", "SRV", None),
        ("_sql._tcp.db-0.db.shop", "SRV", None),
    ],
)
def test_the_records_of_a_named_and_an_unnamed_cluster(play, name, kind, expected):
    def scenario(mesh):
        first = pod(FAR, is_dual=True, all="", db="db-0", api=None)
        mesh.publish(OTHER, "west", first, pod(FAR + 1, api=None, all=""))
        mesh.publish(LIAR, "", pod(THIRD, db="db-0"), pod(FAR, db="forged"))
        assert mesh.find(name, kind) == (expected and [*map(str, expected)])

    play(scenario)


def test_a_pod_never_gets_the_name_of_a_clusters_service(play):
    def scenario(mesh):
        mesh.publish(OTHER, "west", pod(FAR, namespace="west", shop="db"))
        assert (mesh.find("db.shop.west"), mesh.find("db.shop.west.west")) == (None, [str(FAR)])

    play(scenario)


def test_an_alias_never_takes_the_name_of_a_pod_in_another_namespace(play):
    def scenario(mesh):
        mesh.publish(OTHER, "east", pod(FAR, namespace="west", db="db-0"))
        mesh.publish(LIAR, "west", pod(THIRD, namespace="db", east="db-0"))
        assert mesh.find("db-0.east.db.west") == [str(THIRD)]
        assert mesh.find("_sql._tcp.db.west", "SRV") == ["0 1 5432 db-0.db.west.east"]
        mesh.publish(LIAR, "west")
        assert mesh.find("db-0.east.db.west") is None

    play(scenario)


def test_clusters_with_different_target_ports_get_a_record_each(play):
    def scenario(mesh):
        web = NamedPort("web", "TCP", 80)
        mesh.publish(OTHER, "east", pod(FAR, ports=(NamedPort("sql", "TCP", 1), web), api=None))
        mesh.publish(LIAR, "west", pod(THIRD, ports=(NamedPort("sql", "TCP", 2), web), api=None))
        assert mesh.find("_sql._tcp.api.shop", "SRV") == ["0 1 1 api.shop.east", "0 1 2 api.shop.west"]
        assert mesh.find("_web._tcp.api.shop", "SRV") == ["0 1 80 api.shop"]

    play(scenario)


def test_the_target_of_a_pod_in_another_cluster_is_its_alias(play):
    def scenario(mesh):
        mesh.publish(OTHER, "west", pod(FAR, db="db-0"))
        assert mesh.find("_sql._tcp.db.shop", "SRV") == ["0 1 5432 db-0.west.db.shop"]
        assert mesh.find("db-0.west.db.shop") == mesh.find("db-0.db.shop.west") == [str(FAR)]

    play(scenario, is_node=True, cluster_name="east")


def test_commands_know_an_alias(play):
    def scenario(mesh):
        mesh.publish(OTHER, "west", pod(FAR, db="db-0"))
        assert OTHER in mesh.directory.hosts_for("db-0.west.db.shop.svc.mesh.internal")
        assert "db-0.west.db.shop.svc" in mesh.directory.exports.on(OTHER)[int(FAR)][0].names

    play(scenario)


def test_a_name_follows_its_pod_to_another_node(play):
    def scenario(mesh):
        mesh.publish(OTHER, "west", pod(FAR, db="db-0"))
        assert mesh.find("db-0.db.shop.west") == [str(FAR)]
        mesh.publish(OTHER, "west", pod(FAR))
        mesh.publish(LIAR, "west", pod(THIRD, db="db-0"))
        assert mesh.find("db-0.db.shop.west") == [str(THIRD)]

    play(scenario)


def test_a_large_service_has_100_records_and_a_datagram_has_some_of_them(play):
    def scenario(mesh):
        for peer, block in ((OTHER, OTHER_BLOCK), (LIAR, LIARS_BLOCK)):
            mesh.publish(peer, "west", *(pod(address, db="") for address in block))
        response = mesh.ask("_sql._tcp.db.shop", "SRV")
        assert len(response.answer[0]) == 100
        datagram = dns.message.from_wire(encode_truncated(response, 512))
        assert datagram.flags & dns.flags.TC and datagram.answer

    play(scenario)


def test_a_service_with_many_ports_leaves_the_document_valid(play):
    def scenario(mesh):
        ports = tuple(NamedPort(f"p{number}", "TCP", number) for number in range(1, 1000))
        mesh.publish(OTHER, "west", pod(FAR, ports=ports, db="db-0"))
        assert mesh.find("_p64._tcp.db.shop", "SRV") == ["0 1 64 db-0.west.db.shop"]

    play(scenario)
