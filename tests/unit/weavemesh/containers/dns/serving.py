"""A DNS server on loopback, with a fake directory and a fake resolver."""

import asyncio
import socket
from contextlib import suppress
from ipaddress import IPv4Address

import dns.asyncquery
import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rrset
from dns.message import make_query, make_response

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.containers.dns.directory import FakeNames, sample_zone
from weavemesh.base.errors import UserError
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.last_responses import LastResponses
from weavemesh.containers.dns.other_hosts import OtherHosts
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.server import Server
from weavemesh.containers.dns.sockets import open_sockets
from weavemesh.mesh.limits.excess import Excess
from weavemesh.mesh.limits.lineages import Lineages

SERVER = "127.0.0.1"
UPSTREAM = "127.0.0.2"

RETRY_S = 1.0
"""A client repeats its query after this time."""


class Upstream(asyncio.DatagramProtocol):
    """A fake upstream resolver."""

    def __init__(self):
        self.records = {"example.com.": ["example.com. 300 IN A 192.0.2.80"]}
        self.asked = 0

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, data, addr):
        self.asked += 1
        query = dns.message.from_wire(data)
        if str(query.question[0].name).endswith(".silent.example."):
            return
        response = make_response(query, recursion_available=True)
        lines = self.records.get(str(query.question[0].name))
        if lines is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        for line in lines or ():
            name, ttl, kind, of, value = line.split(maxsplit=4)
            response.answer.append(dns.rrset.from_text(name, int(ttl), kind, of, value))
        self._transport.sendto(response.to_wire(), addr)


class Client:
    """A test client for a running DNS server that has one upstream resolver."""

    def __init__(self, server, port, names, upstream):
        self.server, self.port, self.names, self.upstream = server, port, names, upstream

    async def ask(self, name, kind="A"):
        """Send a query and return the response, retrying on timeout like a real client."""
        query = make_query(name, kind)
        for _ in range(int(DEADLINE_S / RETRY_S)):
            with suppress(dns.exception.Timeout):
                response, _ = await dns.asyncquery.udp_with_fallback(query, SERVER, timeout=RETRY_S, port=self.port)
                return response
        raise TimeoutError

    def set_signed(self, signed):
        self.server._zone.signed = signed.within("mesh.internal")
        self.server._forwarder.set_signed(self.server._zone.signed)

    async def send(self, wire):
        """Send a datagram without waiting for a response."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as one:
            one.sendto(wire, (SERVER, self.port))


def lineage(client):
    """Return the lineage of a client. 127.0.1.N are mallory's Sybil hosts, and 127.0.2.N are honest hosts."""
    _, _, group, host = client.packed
    return {1: ("first", "mallory", f"ghost{host}"), 2: ("first", f"honest{host}")}.get(group)


def run_scenario(tmp_path, scenario, *, client=SERVER, allow=lambda *_, **__: None):
    """Run a scenario against a server that serves only `client` and the other hosts that `lineage` knows."""

    async def main():
        upstream = Upstream()
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: upstream, local_addr=(UPSTREAM, 0)
        )
        resolv_conf = tmp_path / "resolv.conf"
        resolv_conf.write_text(f"nameserver {SERVER}\nnameserver {UPSTREAM}\n")
        resolvers = Resolvers(lambda: (IPv4Address(SERVER),), path=str(resolv_conf))
        forwarder = Forwarder(resolvers, port=transport.get_extra_info("sockname")[1])
        names = FakeNames()
        names.add("db", "10.32.0.10")
        excess = Excess(Lineages(), lambda _: None, review=lambda: None)
        zone = sample_zone(names)
        server = Server(
            zone,
            forwarder,
            OtherHosts(lineage, excess),
            last=LastResponses(zone, tmp_path / "responses", plan=dict),
            serves=lambda address: str(address) == client or lineage(address) is not None,
            allow=allow,
        )
        datagrams, listener = open_free_sockets()
        try:
            async with asyncio.TaskGroup() as group:
                serving = group.create_task(server.serve(datagrams, listener))
                await scenario(Client(server, datagrams.getsockname()[1], names, upstream))
                serving.cancel()
        finally:
            for opened in (transport, datagrams, listener):
                opened.close()
            await asyncio.sleep(0)

    asyncio.run(main())


def open_free_sockets():
    """Open the server's sockets on any port that is free for both UDP and TCP."""
    while True:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
            free.bind((SERVER, 0))
            port = free.getsockname()[1]
        with suppress(UserError):
            return open_sockets(IPv4Address(SERVER), port=port)


def addresses(response):
    return sorted(str(record) for rrset in response.answer for record in rrset)
