"""Tests the DNS server on real sockets, including its limits for hostile clients."""

import asyncio
import random
import socket
from itertools import count

import dns.asyncquery
import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rrset
import pytest
from dns.message import make_query

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.containers.dns.serving import SERVER, addresses, run_scenario
from weavemesh.containers.dns import client_queues, other_hosts
from weavemesh.containers.dns import server as limits
from weavemesh.containers.dns.signed import SignedDns


@pytest.fixture(autouse=True)
def _few_connections(monkeypatch):
    monkeypatch.setattr(limits, "CONNECTIONS_MAX", 64)


def test_name_of_the_mesh(tmp_path):
    async def scenario(client):
        response = await client.ask("db.mesh.internal")
        assert addresses(response) == ["10.32.0.10"]
        assert response.flags & dns.flags.AA
        assert client.upstream.asked == 0

    run_scenario(tmp_path, scenario)


def test_large_answer_comes_over_tcp(tmp_path):
    async def scenario(client):
        for number in range(90):
            client.names.add("many", f"10.33.0.{number}")
        assert len(addresses(await client.ask("many.mesh.internal"))) == 90

    run_scenario(tmp_path, scenario)


def test_other_names_are_asked_once_within_their_ttl(tmp_path):
    async def scenario(client):
        for _ in range(3):
            response = await client.ask("example.com")
            assert addresses(response) == ["192.0.2.80"]
            assert 290 <= response.answer[0].ttl <= 300
        assert client.upstream.asked == 1
        assert (await client.ask("nothing.example.com")).rcode() == dns.rcode.NXDOMAIN

    run_scenario(tmp_path, scenario)


def test_alias_is_passed_on_and_a_loop_of_aliases_ends(tmp_path):
    async def scenario(client):
        client.upstream.records |= {
            "www.example.com.": ["www.example.com. 60 IN CNAME example.com.", "example.com. 60 IN A 192.0.2.80"],
            "a.example.com.": [
                "a.example.com. 60 IN CNAME b.example.com.",
                "b.example.com. 60 IN CNAME a.example.com.",
            ],
        }
        assert addresses(await client.ask("www.example.com")) == ["192.0.2.80", "example.com."]
        assert (await client.ask("a.example.com")).rcode() == dns.rcode.SERVFAIL
        assert client.upstream.asked < 10

    run_scenario(tmp_path, scenario)


def test_the_resolvers_order_of_addresses_is_kept(tmp_path):
    async def scenario(client):
        nearest_first = [f"192.0.2.{number}" for number in (9, 3, 7, 1, 8, 2)]
        client.upstream.records["cdn.example."] = [f"cdn.example. 60 IN A {address}" for address in nearest_first]
        for _ in range(5):
            over_tcp = await dns.asyncquery.tcp(make_query("cdn.example", "A"), SERVER, port=client.port)
            for response in (await client.ask("cdn.example"), over_tcp):
                assert [record.address for record in response.answer[0]] == nearest_first

    run_scenario(tmp_path, scenario)


def test_a_public_alias_leads_into_the_mesh(tmp_path):
    async def scenario(client):
        client.upstream.records["db.example.com."] = ["db.example.com. 60 IN CNAME db.mesh.internal."]
        assert addresses(await client.ask("db.example.com")) == ["10.32.0.10", "db.mesh.internal."]

    run_scenario(tmp_path, scenario)


def test_strangers_get_no_answer(tmp_path):
    async def scenario(client):
        with pytest.raises(EOFError):
            await dns.asyncquery.tcp(make_query("db.mesh.internal", "A"), SERVER, timeout=DEADLINE_S, port=client.port)
        await client.send(make_query("db.mesh.internal", "A").to_wire())
        # The server reads its socket in order, so it has seen the stranger's query when it answers a member's.
        query = make_query("db.mesh.internal", "A")
        await dns.asyncquery.udp(query, SERVER, timeout=DEADLINE_S, port=client.port, source="127.0.2.1")
        assert client.server.answered == 1

    run_scenario(tmp_path, scenario, client="192.0.2.1")


def test_garbage_does_not_stop_the_server(tmp_path):
    """The server survives random bytes and slightly corrupted queries, over both UDP and TCP."""
    rng = random.Random(53)

    def spoilt():
        if rng.random() < 0.2:
            return rng.randbytes(rng.randrange(600))
        name = rng.choice(["db.mesh.internal", "1.0.32.10.in-addr.arpa", "x" * 63 + ".mesh.internal"])
        query = make_query(name, rng.choice(["A", "PTR", "ANY", "SOA", "AXFR", "TSIG", "OPT"]), use_edns=0)
        wire = bytearray(query.to_wire())
        for _ in range(rng.randrange(4)):
            wire[rng.randrange(len(wire))] = rng.randrange(256)
        return bytes(wire)

    async def scenario(client):
        for _ in range(900):
            await client.send(spoilt())
            await asyncio.sleep(0)
        for _ in range(50):
            _, writer = await asyncio.open_connection(SERVER, client.port)
            wire = spoilt()
            writer.write(len(wire).to_bytes(2) + wire)
            writer.close()
        assert addresses(await client.ask("db.mesh.internal")) == ["10.32.0.10"]

    run_scenario(tmp_path, scenario)


def test_bug_in_one_answer_does_not_end_the_agent(tmp_path, internal_errors):
    async def scenario(client):
        found, client.names.entries = client.names.entries, None
        await client.send(make_query("db.mesh.internal", "A").to_wire())
        assert addresses(await client.ask("example.com")) == ["192.0.2.80"], "it comes after the other one"
        assert internal_errors.count == 1
        client.names.entries = found
        assert addresses(await client.ask("db.mesh.internal")) == ["10.32.0.10"]

    run_scenario(tmp_path, scenario)


def test_flood_is_dropped_and_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(client_queues, "QUEUED_MAX", 10)

    async def scenario(client):
        wire = make_query("db.mesh.internal", "A").to_wire()
        for _ in range(200):
            await client.send(wire)
        assert addresses(await client.ask("db.mesh.internal")) == ["10.32.0.10"]
        assert client.server.answered < 100
        assert client.server.answered + client.server.dropped > 200
        assert client.server.overloads() == {"queued queries": SERVER}

    run_scenario(tmp_path, scenario)


def test_silent_connections_do_not_keep_others_out(tmp_path):
    async def scenario(client):
        silent = [await asyncio.open_connection(SERVER, client.port) for _ in range(limits.CONNECTIONS_MAX + 5)]
        response = await dns.asyncquery.tcp(
            make_query("db.mesh.internal", "A"), SERVER, timeout=DEADLINE_S, port=client.port
        )
        assert addresses(response) == ["10.32.0.10"]
        for _, writer in silent:
            writer.close()

    run_scenario(tmp_path, scenario)


def test_connections_of_one_pod_displace_only_its_own(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "IDLE_S", 600)

    async def scenario(client):
        reader, slow = await asyncio.open_connection(SERVER, client.port)
        pods = [("127.0.0.2", 0)] * (limits.CONNECTIONS_MAX + 5)
        silent = [await asyncio.open_connection(SERVER, client.port, local_addr=pod) for pod in pods]
        assert await silent[0][0].read() == b""
        slow.write(make_query("db.mesh.internal", "A").to_wire(prepend_length=True))
        wire = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        assert addresses(dns.message.from_wire(wire)) == ["10.32.0.10"]
        for writer in (slow, *(writer for _, writer in silent)):
            writer.close()

    run_scenario(tmp_path, scenario)


def test_name_without_a_dot_is_of_the_mesh_or_the_lan_but_not_of_the_internet(tmp_path):
    async def scenario(client):
        upstream = {"db.": "192.168.1.8", "nas.": "192.168.1.9", "ai.": "192.0.2.66", "localhost.": "127.0.0.1"}
        client.upstream.records = {name: [f"{name} 300 IN A {address}"] for name, address in upstream.items()}
        client.names.add("localhost", "10.32.0.11")
        answers = [addresses(await client.ask(name)) for name in upstream]
        assert answers == [["10.32.0.10"], ["192.168.1.9"], [], ["127.0.0.1"]]

    run_scenario(tmp_path, scenario)


def test_connections_of_another_host_displace_only_its_own(tmp_path):
    async def scenario(client):
        honest = [
            await asyncio.open_connection(SERVER, client.port, local_addr=(it, 0)) for it in (SERVER, "127.0.2.1")
        ]
        ghosts = [f"127.0.1.{number % 250 + 1}" for number in range(other_hosts.WAITING_MAX + 64)]
        silent = [await asyncio.open_connection(SERVER, client.port, local_addr=(ghost, 0)) for ghost in ghosts]
        honest.append(await asyncio.open_connection(SERVER, client.port, local_addr=("127.0.2.2", 0)))
        for reader, writer in reversed(honest):
            writer.write(make_query("db.mesh.internal", "A").to_wire(prepend_length=True))
            wire = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
            assert addresses(dns.message.from_wire(wire)) == ["10.32.0.10"]
        for _, writer in (*honest, *silent):
            writer.close()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "IDLE_S", 600)
        run_scenario(tmp_path, scenario)


@pytest.mark.slow
def test_queries_of_sybil_hosts_leave_cpu_time_for_others(tmp_path, monkeypatch):
    monkeypatch.setattr(other_hosts, "CPU_S_PER_S", 1e-9)
    query = make_query("db.mesh.internal", "A")

    async def scenario(client):
        for number in count():
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ghost:
                ghost.bind((f"127.0.1.{number % 250 + 1}", 0))
                ghost.sendto(query.to_wire(), (SERVER, client.port))
            await asyncio.sleep(0)
            if client.server.dropped > 500:
                break
        for source in (SERVER, "127.0.2.1"):
            response = await dns.asyncquery.tcp(query, SERVER, timeout=DEADLINE_S, port=client.port, source=source)
            assert addresses(response) == ["10.32.0.10"]

    run_scenario(tmp_path, scenario)


def test_name_on_a_host_of_the_mesh_has_no_public_address(tmp_path):
    async def scenario(client):
        names = ("db.dev.", "DB.Dev.", "www.go.dev.", "db.app.", "example.com.", "example.de.")
        client.upstream.records = {name: [f"{name} 300 IN A 192.0.2.66"] for name in names}
        for number, nickname in enumerate(("dev", "com", "de")):
            client.names.add(nickname, f"10.32.1.{number}", kind="host")
        assert [addresses(await client.ask(name)) for name in names] == [[], [], *[["192.0.2.66"]] * 4]

    run_scenario(tmp_path, scenario)


def test_truncated_response_has_as_many_addresses_as_fit(tmp_path):
    async def scenario(client):
        for number in range(40):
            client.names.add("many", f"10.33.0.{number}")
        response = await dns.asyncquery.udp(
            make_query("many.mesh.internal", "A"), SERVER, timeout=DEADLINE_S, port=client.port
        )
        assert response.flags & dns.flags.TC
        assert len(addresses(response)) == 29

    run_scenario(tmp_path, scenario)


def test_queries_for_a_silent_zone_displace_only_those_of_their_pod(tmp_path, monkeypatch):
    monkeypatch.setattr(client_queues, "PENDING_MAX", 5)

    async def scenario(client):
        client.server._serves = lambda _: True
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as pod:
            pod.bind(("127.0.0.3", 0))
            for number in range(10):
                pod.sendto(make_query(f"{number}.silent.example", "A").to_wire(), (SERVER, client.port))
            assert addresses(await client.ask("example.com")) == ["192.0.2.80"]
        assert client.server.dropped >= 5 and client.server.overloads() == {"pending queries": "127.0.0.3"}
        resolvers = client.server._forwarder._resolvers
        assert resolvers.test_due.is_set() and resolvers.current().failed_at, "displaced queries have failed, too"

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("source", [SERVER, "127.0.2.1"], ids=["this host", "another host"])
def test_displaced_query_closes_its_connection_and_is_counted(tmp_path, monkeypatch, source):
    monkeypatch.setattr(client_queues, "PENDING_MAX", 0)
    monkeypatch.setattr(other_hosts, "WAITING_MAX", 1)
    monkeypatch.setattr(limits, "IDLE_S", 600)

    async def scenario(client):
        with pytest.raises(EOFError):
            query = make_query("db.mesh.internal", "A")
            await dns.asyncquery.tcp(query, SERVER, timeout=DEADLINE_S, port=client.port, source=source)
        assert client.server.dropped == 1

    run_scenario(tmp_path, scenario)


def test_slow_query_does_not_delay_later_ones_of_its_connection(tmp_path):
    async def scenario(client):
        reader, writer = await asyncio.open_connection(SERVER, client.port)
        names = ("a.silent.example", "example.com", "db.mesh.internal")
        writer.write(b"".join(make_query(name, "A").to_wire(prepend_length=True) for name in names))
        writer.write_eof()
        wires = [await reader.readexactly(int.from_bytes(await reader.readexactly(2))) for _ in range(2)]
        assert sorted(addresses(dns.message.from_wire(wire)) for wire in wires) == [["10.32.0.10"], ["192.0.2.80"]]
        writer.close()

    run_scenario(tmp_path, scenario)


def test_query_with_an_invalid_edns_option_is_answered(tmp_path):
    async def scenario(client):
        query = make_query("example.com", "A", options=[dns.edns.GenericOption(dns.edns.OptionType.COOKIE, b"short")])
        assert addresses(await dns.asyncquery.tcp(query, SERVER, timeout=DEADLINE_S, port=client.port)) == [
            "192.0.2.80"
        ]

    run_scenario(tmp_path, scenario)


def test_a_later_edns_version_is_refused(tmp_path):
    async def scenario(client):
        for name in ("db.mesh.internal", "example.com"):
            response = await dns.asyncquery.udp(
                make_query(name, "A", use_edns=1), SERVER, timeout=DEADLINE_S, port=client.port
            )
            assert (response.rcode(), response.edns, response.answer) == (dns.rcode.BADVERS, 0, [])

    run_scenario(tmp_path, scenario)


def test_no_public_response_hides_a_name_of_the_mesh_from_caches(tmp_path):
    async def scenario(client):
        client.set_signed(
            SignedDns(names=dict.fromkeys(("a.new.example.com", "www.example.com", "mail.example"), ("db",)))
        )
        client.upstream.records["www.example.com."] = ["www.example.com. 60 IN CNAME example.com."]
        client.upstream.records["mail.example."] = ["mail.example. 60 IN MX 1 example.com."]
        for name, kind in (
            ("a.new.example.com", "MX"),
            ("www.example.com", "TXT"),
            ("new.example.com", "A"),
            ("db", "MX"),
        ):
            response = await client.ask(name, kind)
            assert (response.rcode(), response.answer) == (dns.rcode.NOERROR, []), name
        assert addresses(await client.ask("mail.example", "MX")) == ["1 example.com."]

    run_scenario(tmp_path, scenario)


async def test_a_neighbour_waits_for_one_query_of_a_flood_and_loses_none():
    handled, dropped = [], []
    queues = client_queues.ClientQueues(lambda item, _: handled.append(item), lambda source, *_: dropped.append(source))
    queues.put("early", "early")
    for _ in range(client_queues.QUEUED_MAX + 100):
        queues.put("flood", "flood")
    queues.put("late", "late")
    await queues.turn("late")
    assert handled[:3] == ["early", "flood", "late"] and dropped == ["flood"]


def test_after_a_restart_only_missing_names_wait_for_current_documents(tmp_path):
    async def scenario(client):
        catching_up = client.server._zone.catching_up = asyncio.get_running_loop().create_future()

        async def catch_up():
            for name in ("db.mesh.internal", "example.com", "db.mesh.internal"):
                assert addresses(await client.ask(name))
            client.names.add("new", "10.32.0.20")
            catching_up.set_result(None)

        response, _ = await asyncio.gather(client.ask("new.mesh.internal"), catch_up())
        assert addresses(response) == ["10.32.0.20"]

    run_scenario(tmp_path, scenario)


def test_podmans_own_names_are_refused_so_that_its_server_is_asked(tmp_path):
    async def scenario(client):
        assert (await client.ask("db.dns.podman")).rcode() == dns.rcode.REFUSED
        assert not client.upstream.asked

    run_scenario(tmp_path, scenario)
