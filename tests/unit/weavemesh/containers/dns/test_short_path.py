"""The short path gives the same responses as the full path, and its stored responses stay true."""

import asyncio
import random
from collections import Counter
from ipaddress import IPv4Address
from types import SimpleNamespace

import dns.asyncquery
import dns.edns
import dns.flags
import dns.rrset
import pytest
from dns.message import from_wire, make_query, make_response

from tests.toolkit.dns_bytes import check_parsers
from tests.toolkit.simulator import each_seed
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.containers.dns.serving import SERVER, UPSTREAM, addresses, run_scenario
from weavemesh.containers.dns import client_queues, packet, server, short_path, upstream
from weavemesh.containers.dns.signed import SignedDns

MESH = ["db.mesh.internal", "web.mesh.internal", "none.mesh.internal", "mesh.internal", "db", "10.0.32.10.in-addr.arpa"]
OUTSIDE = ["example.com", "cdn.example.net", "git.example.com", "nas.office.lan", "nas", "x.web1", r"a\.mesh.internal"]
DATA = {
    "A": ["192.0.2.1", "192.168.0.1"],
    "AAAA": ["2001:db8::1"],
    "MX": ["1 example.com."],
    "TXT": ["x" * 250, "y" * 250],
}


def random_query(rng):
    name = "".join(rng.choice([letter, letter, letter.upper()]) for letter in rng.choice(MESH + OUTSIDE * 2))
    flags = sum(flag for flag in (dns.flags.RD, dns.flags.AD, dns.flags.CD) if rng.random() < 0.6)
    query = make_query(name, rng.choice([*DATA, "A", "A", "PTR", "SOA", "CNAME", "HTTPS"]), flags=flags)
    query.id = rng.getrandbits(16)
    if rng.random() < 0.5:
        options = [dns.edns.GenericOption(dns.edns.OptionType.COOKIE, rng.randbytes(8))] * rng.randrange(2)
        query.use_edns(0, rng.choice([0, dns.flags.DO]), rng.choice([0, 512, 1232, 4096]), options=options)
    return query


def random_response(query):
    """Return a response that depends only on the query, without its ID."""
    rng, response = random.Random(query.to_wire()[2:]), make_response(query, recursion_available=True)
    name, kind = query.question[0].name, query.question[0].rdtype.name
    for target in rng.sample(MESH[:3] + OUTSIDE, rng.choice([0, 0, 1, 2])):
        response.answer.append(dns.rrset.from_text(name, 200, "IN", "CNAME", name := f"{target}."))
    if kind in DATA and rng.random() < 0.7:
        response.answer.append(dns.rrset.from_text_list(name, rng.choice([0, 300]), "IN", kind, DATA[kind]))
    else:
        response.set_rcode(rng.choice([0, 2, 3, 3]))
        response.authority += [dns.rrset.from_text(".", 60, "IN", "SOA", "a. b. 1 1 1 1 30")] * rng.randrange(2)
    response.flags |= rng.choice([0, dns.flags.AA, dns.flags.AD])
    if rng.random() < 0.2:
        response.use_edns(False)
    return response


def content(response):
    sections = [sorted(line for rrset in part for line in str(rrset).lower().split("\n")) for part in response.sections]
    return response.id, response.flags, response.edns, response.ednsflags, str(response.question[0]), sections


def stop_clock(monkeypatch):
    clock = SimpleNamespace(now=1000.0, monotonic=lambda: clock.now)
    for module in (client_queues, server, short_path, upstream):
        monkeypatch.setattr(module, "time", clock)
    return clock


@each_seed(5)
def test_both_paths_give_the_same_response(tmp_path, monkeypatch, seed):
    rng, clock, outcomes = random.Random(seed), stop_clock(monkeypatch), Counter()

    def has_all_outcomes():
        return len(outcomes) == 4 and min(outcomes.values()) > 20

    async def scenario(client):
        resolver, short = client.upstream, client.server.short_path
        resolver.datagram_received = lambda wire, source: resolver._transport.sendto(
            random_response(from_wire(wire)).to_wire(want_shuffle=False), source
        )
        servers = (f"{UPSTREAM}:{resolver._transport.get_extra_info('sockname')[1]}",)
        client.set_signed(
            SignedDns(names={"git.example.com": ("10.1.1.1", "10.1.1.2")}, resolvers={"office.lan": servers})
        )
        for query in rng.choices([random_query(rng) for _ in range(300)], k=9000):
            if outcomes.total() >= 800 and has_all_outcomes():
                break
            clock.now += rng.expovariate(200) if rng.random() < 0.99 else 20
            if rng.random() < 0.01:
                client.names.add("web", f"192.0.2.{len(client.names.entries)}", kind="custom")
                short.forget()
            if (plain := packet.read_query(wire := query.to_wire())) is None:
                continue
            outcome, result = "repeated", short.repeat(wire, SERVER, clock.now)
            if result is None:
                outcome, result = "answered", short.answer(plain, IPv4Address(SERVER))
            if isinstance(result, asyncio.Future):
                outcome, result = "forwarded", short.pass_on(plain, await result)
            if result is not None:
                full = await dns.asyncquery.tcp(query, SERVER, timeout=DEADLINE_S, port=client.port)
                assert content(from_wire(result)) == content(full) and len(result) <= max(512, query.payload)
            outcomes[outcome if result else "declined"] += 1

    run_scenario(tmp_path, scenario)
    assert has_all_outcomes(), outcomes


@pytest.mark.slow
@each_seed(5)
def test_the_parsers_agree_with_dnspython_on_damaged_messages(seed):
    rng = random.Random(seed)
    for _ in range(1000):
        query = random_query(rng)
        wires = [bytearray(message.to_wire(max_size=4096)) for message in (query, random_response(query))]
        damaged = rng.choice(wires)
        damaged[rng.randrange(len(damaged))] = rng.choice([0, 1, 41, 0xC0, rng.randrange(256)])
        check_parsers(*map(bytes, wires))


def test_ttls_count_down_and_expire(tmp_path, monkeypatch):
    clock = stop_clock(monkeypatch)

    async def scenario(client):
        for passed_s, ttl_s in ((0, 300), (0.5, 300), (0.4, 300), (0.2, 299), (28, 271), (1, 300)):
            clock.now += passed_s
            assert (await client.ask("example.com")).answer[0].ttl == ttl_s

    run_scenario(tmp_path, scenario)


def test_replicas_share_the_load(tmp_path):
    async def scenario(client):
        client.names.add("db", "10.32.0.11")
        for kind, count in (("A", 2), ("AAAA", 1)):
            query = make_query("db.mesh.internal", kind, use_edns=0)
            responses = [
                await dns.asyncquery.udp(query, SERVER, timeout=DEADLINE_S, port=client.port) for _ in range(40)
            ]
            assert len({str(response.answer[0][0]) for response in responses}) == 2
            assert {len(addresses(response)) for response in responses} == {count}

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize(("is_settled", "kept_s"), [(True, short_path.STORED_S), (False, 1)])
def test_a_response_is_stored_longer_only_while_every_change_is_announced(tmp_path, monkeypatch, is_settled, kept_s):
    clock = stop_clock(monkeypatch)

    async def scenario(client):
        client.names.settling.is_settled = lambda: is_settled
        await client.ask("db.mesh.internal")
        client.names.add("db", "10.32.0.11")
        for passed_s, count in ((kept_s - 0.1, 1), (0.2, 2)):
            clock.now += passed_s
            assert len(addresses(await client.ask("db.mesh.internal"))) == count

    run_scenario(tmp_path, scenario)


def test_a_stored_response_does_not_outlast_its_resolver(tmp_path, monkeypatch):
    clock = stop_clock(monkeypatch)

    async def scenario(client):
        for _ in range(3):
            await client.ask("example.com")
        client.upstream.records["example.com."] = ["example.com. 300 IN A 192.0.2.81"]
        (tmp_path / "resolv.conf").write_text(f"nameserver {UPSTREAM}\nnameserver 127.0.0.3\n")
        clock.now += 0.01
        assert addresses(await client.ask("example.com")) == ["192.0.2.81"]

    run_scenario(tmp_path, scenario)
