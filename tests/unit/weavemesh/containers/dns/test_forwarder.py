"""Tests that the forwarder gives a client the same responses as the upstream resolvers would."""

import asyncio
import socket
from contextlib import AsyncExitStack

import dns.flags
import dns.rcode
import dns.rdata
import dns.rrset
import pytest
from dns.message import from_wire, make_query, make_response

from tests.toolkit.waiting import DEADLINE_S
from weavemesh.containers.dns import domain_servers, upstream
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.upstream import Reply

FIRST, SECOND, CLOSED = "127.0.0.2", "127.0.0.3", "127.0.0.4"
ADDRESS = "example.com. 300 IN A 192.0.2.80"


def rrset(line):
    return dns.rrset.from_text(*(int(word) if word.isdigit() else word for word in line.split(maxsplit=4)))


def reply(query, *answer, rcode=dns.rcode.NOERROR, authority=(), additional=(), flags=0):
    response = make_response(query, recursion_available=True)
    response.set_rcode(rcode)
    response.flags |= flags
    for section, lines in zip(response.sections[1:], (answer, authority, additional), strict=True):
        section.extend(map(rrset, lines))
    return response


def answers(query):
    return reply(query, ADDRESS)


def refuses(query):
    return reply(query, rcode=dns.rcode.REFUSED)


class Resolver(asyncio.DatagramProtocol):
    """A fake upstream resolver. `respond` returns the response to a query, or None to ignore the query."""

    def __init__(self, respond):
        self.respond, self.asked = respond, []

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, addr):
        self.asked.append((from_wire(data), addr))
        if (response := self.respond(self.asked[-1][0])) is not None:
            self.transport.sendto(response.to_wire(), addr)


class Harness:
    def __init__(self, path, port, first):
        self.path, self.port, self.first = path, port, first
        self.forwarder = Forwarder(Resolvers(tuple, path=str(path)), port=port)

    async def answer(self, query):
        return Forwarder.response(query, await self.forwarder.fetch(query), allows_public=True)

    async def ask(self, name="example.com", kind="A", **options):
        response = await self.answer(make_query(name, kind, **options))
        return from_wire(response.to_wire(max_size=65535))


def run_scenario(tmp_path, scenario, first, *, servers=(FIRST,)):
    """Run a scenario with two fake resolvers. The one at FIRST responds with `first`, and the one at SECOND resolves
    example.com.
    """

    async def main():
        loop, resolver = asyncio.get_running_loop(), Resolver(first)
        async with AsyncExitStack() as stack:
            one, _ = await loop.create_datagram_endpoint(lambda: resolver, local_addr=(FIRST, 0))
            port = one.get_extra_info("sockname")[1]
            two, _ = await loop.create_datagram_endpoint(lambda: Resolver(answers), local_addr=(SECOND, port))
            stack.callback(one.close)
            stack.callback(two.close)
            (tmp_path / "resolv.conf").write_text("".join(f"nameserver {server}\n" for server in servers))
            await scenario(Harness(tmp_path / "resolv.conf", port, resolver))
        await asyncio.sleep(0)

    asyncio.run(main())


@pytest.mark.parametrize("rcode", [dns.rcode.REFUSED, dns.rcode.NOTIMP, dns.rcode.FORMERR, dns.rcode.SERVFAIL])
def test_error_is_passed_on_unless_another_resolver_answers(tmp_path, rcode):
    async def scenario(harness):
        assert (await harness.ask()).rcode() == rcode
        harness.path.write_text(f"nameserver {CLOSED}\nnameserver {FIRST}\nnameserver {SECOND}\n")
        assert (await harness.ask()).answer == [rrset(ADDRESS)]

    run_scenario(tmp_path, scenario, lambda query: reply(query, rcode=rcode))


def test_response_counts_that_comes_after_the_query_was_repeated(tmp_path, monkeypatch):
    monkeypatch.setattr(upstream, "RETRY_S", 0.05)

    def late(_):
        if len(resolvers[0].asked) == 2:
            query, client = resolvers[0].asked[0]
            resolvers[0].transport.sendto(answers(query).to_wire(), client)

    async def scenario(harness):
        resolvers.append(harness.first)
        assert (await harness.ask()).answer == [rrset(ADDRESS)]

    resolvers = []
    run_scenario(tmp_path, scenario, late)


def test_silent_resolver_delays_only_the_first_query(tmp_path, monkeypatch):
    monkeypatch.setattr(upstream, "RETRY_S", 0.05)

    async def scenario(harness):
        assert (await harness.ask("one.example.com")).answer
        monkeypatch.setattr("weavemesh.containers.dns.forwarder.DEADLINE_S", 600)
        harness.forwarder._upstream._head_start_s = 600
        async with asyncio.timeout(DEADLINE_S):
            assert (await harness.ask("two.example.com")).answer

    run_scenario(tmp_path, scenario, lambda _: None, servers=(FIRST, SECOND))


def test_resolver_that_ignores_edns_answers_a_client_without_it(tmp_path):
    async def scenario(harness):
        assert (await harness.ask()).answer == [rrset(ADDRESS)]

    run_scenario(tmp_path, scenario, lambda query: answers(query) if query.edns < 0 else None)


@pytest.mark.parametrize(
    ("name", "kind", "network", "record"),
    [
        ("example.com", "ANY", "IN", ADDRESS),
        ("example.com", "TYPE65280", "IN", r"example.com. 5 IN TYPE65280 \# 2 abcd"),
        ("version.bind", "TXT", "CH", 'version.bind. 0 CH TXT "1"'),
        (r"a\.b\032\255._C.example", "A", "IN", r"a\.b\032\255._C.example. 5 IN A 192.0.2.1"),
    ],
)
def test_any_type_class_and_name(tmp_path, name, kind, network, record):
    async def scenario(harness):
        assert (await harness.ask(name, kind, rdclass=network)).answer == [rrset(record)]

    run_scenario(tmp_path, scenario, lambda query: reply(query, record))


def test_record_that_dnspython_refuses_is_passed_on(tmp_path):
    # This CAA record is invalid, because its tag may contain only letters and digits.
    content = b"\x00\x03a-bvalue"

    def respond(query):
        response = reply(query)
        response.answer.append(dns.rrset.from_rdata("example.com.", 5, dns.rdata.GenericRdata(1, 257, content)))
        return response

    async def scenario(harness):
        response = await harness.answer(make_query("example.com", "CAA"))
        assert response.to_wire().endswith(content)

    run_scenario(tmp_path, scenario, respond)


def test_dnssec_flags_and_additional_records_are_passed_on(tmp_path):
    signature = "example.com. 300 IN RRSIG A 13 2 300 20300101000000 20200101000000 1 example.com. AAAA"
    glue = "ns.example.com. 300 IN A 192.0.2.53"

    def respond(query):
        if query.ednsflags & dns.flags.DO and query.flags & dns.flags.CD:
            return reply(query, ADDRESS, signature, additional=[glue], flags=dns.flags.AD | dns.flags.CD)
        return answers(query)

    async def scenario(harness):
        assert (await harness.ask()).answer == [rrset(ADDRESS)]
        response = await harness.ask(want_dnssec=True, flags=dns.flags.RD | dns.flags.CD)
        assert (response.answer, response.additional) == ([rrset(ADDRESS), rrset(signature)], [rrset(glue)])
        assert response.flags & dns.flags.AD and response.flags & dns.flags.CD and response.ednsflags & dns.flags.DO

    run_scenario(tmp_path, scenario, respond)


@pytest.mark.parametrize(
    ("rcode", "answer", "authority", "queries"),
    [
        (dns.rcode.NXDOMAIN, [], [], 2),
        (dns.rcode.NOERROR, [], [], 2),
        (dns.rcode.NOERROR, ["example.com. 300 IN CNAME example.org."], [], 2),
        (dns.rcode.NOERROR, ["example.com. 0 IN A 192.0.2.80"], [], 2),
        (dns.rcode.NXDOMAIN, [], ["com. 300 IN SOA a. b. 1 1 1 1 0"], 2),
        (dns.rcode.NXDOMAIN, [], ["com. 300 IN SOA a. b. 1 1 1 1 300"], 1),
    ],
)
def test_response_is_cached_only_if_it_says_for_how_long(tmp_path, rcode, answer, authority, queries):
    async def scenario(harness):
        assert [(await harness.ask(name)).rcode() for name in ("example.com", "EXAMPLE.com")] == [rcode] * 2
        assert len(harness.first.asked) == queries

    run_scenario(tmp_path, scenario, lambda query: reply(query, *answer, rcode=rcode, authority=authority))


SOA = ". 86400 IN SOA a. b. 1 1 1 1 86400"


@pytest.mark.parametrize(
    ("respond", "servers", "lifetime_s"),
    [
        (answers, (FIRST,), 30),
        (answers, (CLOSED, FIRST), 5),
        (lambda query: reply(query, rcode=dns.rcode.NXDOMAIN, authority=[SOA]), (FIRST,), 5),
        (lambda query: reply(query, "example.com. 300 IN CNAME example.org.", authority=[SOA]), (FIRST,), 5),
    ],
)
def test_response_that_may_be_due_to_an_outage_is_soon_forgotten(tmp_path, monkeypatch, respond, servers, lifetime_s):
    async def scenario(harness):
        for age_s, queries in ((0, 1), (lifetime_s - 1, 1), (lifetime_s, 2)):
            monkeypatch.setattr(Reply, "age_s", age_s)
            await harness.ask()
            assert len(harness.first.asked) == queries

    run_scenario(tmp_path, scenario, respond, servers=servers)


def test_first_resolver_is_the_fallback_again_once_it_passes_a_health_check(tmp_path):
    async def scenario(harness):
        resolvers = harness.forwarder._resolvers
        await harness.ask()
        assert str(resolvers.fallback_resolver()) == SECOND and resolvers.current().needs_backup
        harness.first.respond = answers
        harness.forwarder._upstream._head_start_s = 600
        await harness.forwarder.test()
        assert str(resolvers.fallback_resolver()) == FIRST and not resolvers.current().needs_backup

    run_scenario(tmp_path, scenario, refuses, servers=(FIRST, SECOND))


def knows_one_address(query):
    """Respond as dnsmasq does without an upstream."""
    return answers(query) if query.question[0].to_text() == "example.com. IN A" else refuses(query)


def test_refusal_of_aaaa_is_no_failure_of_the_hosts_resolver(tmp_path):
    async def scenario(harness):
        for kind in ("A", "AAAA", "HTTPS"):
            await harness.ask(kind=kind)
        await harness.forwarder.test()
        state = harness.forwarder._resolvers.current()
        assert state.problem() is None
        await harness.ask("example.org")
        assert state.problem().code == "resolver-silent"

    run_scenario(tmp_path, scenario, knows_one_address)


def test_server_of_a_domain_is_reported_only_if_it_refuses_what_has_worked(tmp_path):
    async def scenario(harness):
        async def is_reported(*query):
            await harness.ask(*query)
            await domain_servers._test("example.com", domains._domains["example.com"])
            return bool([*domains.problems()])

        domains = harness.forwarder.domains
        harness.forwarder.set_signed(SignedDns(resolvers={"example.com": (f"{FIRST}:{harness.port}",)}))
        for query in (("example.com", "A"), ("example.com", "AAAA"), ("typo.example.com", "A")):
            assert not await is_reported(*query)
        harness.first.respond = refuses
        assert await is_reported("www.example.com")

    run_scenario(tmp_path, scenario, knows_one_address)


def test_other_resolvers_are_asked_again(tmp_path):
    async def scenario(harness):
        assert not (await harness.ask()).answer
        harness.path.write_text(f"# of the VPN\nnameserver {SECOND}\n")
        assert (await harness.ask()).answer == [rrset(ADDRESS)]

    soa = "com. 300 IN SOA a. b. 1 1 1 1 300"
    run_scenario(tmp_path, scenario, lambda query: reply(query, rcode=dns.rcode.NXDOMAIN, authority=[soa]))


def test_truncated_response_is_completed_over_tcp_or_else_passed_on(tmp_path):
    lines = [f"example.com. 300 IN A 192.0.2.{number}" for number in range(200)]

    async def converse(reader, writer):
        query = from_wire(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))
        writer.write(reply(query, *lines).to_wire(max_size=65535, prepend_length=True))
        writer.close()

    async def scenario(harness):
        response = await harness.ask()
        assert response.flags & dns.flags.TC and response.answer == [rrset(ADDRESS)]
        async with await asyncio.start_server(converse, FIRST, harness.port):
            response = await harness.ask()
        assert not response.flags & dns.flags.TC and len(response.answer[0]) == len(lines)

    run_scenario(tmp_path, scenario, lambda query: reply(query, ADDRESS, flags=dns.flags.TC))


def test_a_domain_of_the_mesh_file_never_goes_to_the_hosts_resolver(tmp_path):
    async def scenario(harness):
        await harness.ask("db.example.com")
        harness.forwarder.set_signed(SignedDns(resolvers={"example.com": (f"{CLOSED}:{harness.port}",)}))
        for name in ("db.example.com", "Example.COM"):
            assert (await harness.ask(name)).rcode() == dns.rcode.SERVFAIL
        assert len(harness.first.asked) == 1

    run_scenario(tmp_path, scenario, answers)


def test_only_a_response_with_the_right_source_id_and_question_counts(tmp_path):
    def respond(query):
        resolver, forged = resolvers[0], "example.com. 300 IN A 192.0.2.66"
        client = resolver.asked[-1][1]
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
            stranger.sendto(reply(query, forged).to_wire(), client)
        for name, kind, change in (("example.com", "A", 1), ("example.org", "A", 0), ("example.com", "MX", 0)):
            resolver.transport.sendto(reply(make_query(name, kind, id=query.id ^ change), forged).to_wire(), client)
        return answers(query)

    async def scenario(harness):
        resolvers.append(harness.first)
        assert (await harness.ask()).answer == [rrset(ADDRESS)]

    resolvers = []
    run_scenario(tmp_path, scenario, respond)


def test_equal_queries_share_an_exchange_and_others_have_their_own_ports_and_ids(tmp_path):
    async def scenario(harness):
        await asyncio.gather(*(harness.ask(f"n{number % 20}.example.com", id=7) for number in range(60)))
        assert len({port for _, (_, port) in harness.first.asked}) == 20
        assert len({query.id for query, _ in harness.first.asked}) > 15

    run_scenario(tmp_path, scenario, answers)


def test_a_client_learns_that_the_resolver_lacks_edns(tmp_path):
    def respond(query):
        query.use_edns(edns=False)
        return reply(query, rcode=dns.rcode.FORMERR)

    async def scenario(harness):
        response = await harness.ask(use_edns=0)
        assert (response.rcode(), response.edns) == (dns.rcode.FORMERR, -1)

    run_scenario(tmp_path, scenario, respond)
