"""A client gets no DNS cookie from the host's resolver, and the agent returns one that it has all the same."""

from ipaddress import ip_address, ip_network

import dns.asyncquery
import pytest
from dns.edns import CookieOption, OptionType
from dns.message import from_wire, make_query

from tests.toolkit.nft_evaluator import Packet, payload_after
from tests.unit.weavemesh.containers.dns.serving import SERVER, run_scenario
from weavemesh.containers.dns import fallback

CLIENT = b"12345678"


def internet_sum(content):
    return int.from_bytes(content + bytes(len(content) % 2)) % 0xFFFF


@pytest.mark.parametrize("name", [".", "example.com", "example.info", ".".join(["x" * 60] * 3)])
def test_request_for_a_cookie_becomes_padding_with_the_same_checksum(name):
    before = make_query(name, "A", options=[CookieOption(CLIENT, b"")]).to_wire()
    mesh, resolver = (ip_network("10.32.0.0/12"),), ip_address("192.0.2.53")
    table = fallback.table(resolver, port=6786, domains=("mesh.internal",), names=(), mesh=mesh)
    after = payload_after(
        Packet("wmv1", "10.32.0.2", "-", "169.254.1.1", "udp", 53, payload=before), table, "questions"
    )
    assert [option.otype for option in from_wire(after).options] == [OptionType.PADDING]
    assert internet_sum(after) == internet_sum(before)


@pytest.mark.parametrize("server", [b"", bytes(8), bytes(range(16)), bytes(32)])
def test_only_a_cookie_from_a_server_is_returned(tmp_path, server):
    async def scenario(client):
        for name in ("db.mesh.internal", "example.com", "example.com", "missing.example", "a+b.example"):
            query = make_query(name, "A", options=[CookieOption(CLIENT, server)])
            response = await dns.asyncquery.udp(query, SERVER, timeout=60, port=client.port)
            assert list(response.options) == (list(query.options) if server else [])

    run_scenario(tmp_path, scenario)
