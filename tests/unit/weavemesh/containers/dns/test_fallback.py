"""While no agent runs, queries for the mesh's names never reach the host's resolver."""

from ipaddress import ip_address, ip_network

from dns.message import make_query

from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.containers.dns import fallback


def test_only_queries_for_public_names_pass():
    mesh, resolver = (ip_network("10.32.0.0/12"),), ip_address("192.0.2.53")
    table = fallback.table(resolver, port=6786, domains=("mesh.internal", "lan"), names=("sql.example.com",), mesh=mesh)
    private = "db", "db.Mesh.Internal", "nas.lan", "sql.example.com", "2.0.32.10.in-addr.arpa"
    for name in (*private, "example.com"):
        query = Packet("wmv1", "10.32.0.2", "-", "169.254.1.1", "udp", 53, payload=make_query(name, "A").to_wire())
        assert verdict(query, table) == ("drop" if name in private else f"nat:{resolver}"), name
