"""The stand-in repeats what the agent would answer, and forwards only what the agent would forward."""

import ast
import asyncio
import sys
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import Mock

import dns.rcode
import dns.reversename
import dns.rrset
import pytest
from dns.message import from_wire, make_query, make_response

from tests.unit.weavemesh.containers.dns.directory import ULA, UNIVERSE, FakeNames, sample_zone
from tests.unit.weavemesh.containers.dns.serving import addresses
from weavemesh.containers.dns import last_responses, stand_in
from weavemesh.containers.dns.last_responses import LastResponses
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.stand_in_plan import common_routes

WEB, OTHER, HOST, STRANGER = "10.32.0.20", "10.32.0.21", "169.254.1.1", "10.40.0.1"
OUTSIDE, OFFICE = [("192.0.2.53", 53)], [("172.20.0.53", 8600)]
SIGNED = SignedDns(names={"wiki.example.com": ("172.20.0.7",)}, resolvers={"office.lan": ("172.20.0.53:8600",)})


def plan_of(folder, signed=SIGNED):
    (folder / "resolv.conf").write_text("nameserver 192.0.2.53\n")
    resolvers = Resolvers(tuple, path=str(folder / "resolv.conf"))
    routes = common_routes(
        resolvers,
        signed=signed.within("mesh.internal"),
        domain="mesh.internal",
        hosts=["web1", "com"],
        mesh=(UNIVERSE, ULA),
    )
    containers = {WEB: {}, OTHER: {}}
    return stand_in.Plan(
        interface="lo", clients=[HOST, "10.32.0.0/24"], routes=routes, containers=containers, uses_tcp=False
    )


class Agent:
    """The parts of an agent that write the stand-in's file."""

    def __init__(self, folder):
        self.names, self.path, self.plan = FakeNames(), folder / "responses", plan_of(folder)
        self.names.add("db", "10.32.0.10")
        self.zone = sample_zone(self.names)
        self.last = LastResponses(self.zone, self.path, plan=lambda: {**self.plan})
        self.last.load()

    def answer(self, name, client=WEB):
        query, address = make_query(name, "A"), IPv4Address(client)
        self.last.note(query.to_wire(), address, self.zone.answer(query, address).to_wire())

    @asynccontextmanager
    async def running(self):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.last.run())
            await asyncio.sleep(0)
            yield
            task.cancel()

    def stand_in_answers(self, query, client=WEB):
        """Return the response of a stand-in that starts now, or None if it sends none."""
        query, datagrams = make_query(query, "A") if isinstance(query, str) else query, Mock()
        stand_in.StandIn(*stand_in.read_file(str(self.path)))._handle(datagrams, query.to_wire(), (client, 1))
        if not datagrams.sendto.called:
            return None
        response = from_wire(datagrams.sendto.call_args.args[0])
        assert query.is_response(response)
        return response


@pytest.fixture
def agent(tmp_path):
    yield (agent := Agent(tmp_path))
    agent.last._close_file()


def test_the_program_imports_only_the_standard_library():
    nodes = [*ast.walk(ast.parse(Path(stand_in.__file__).read_text()))]
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert {module.partition(".")[0] for module in modules} <= sys.stdlib_module_names


@pytest.mark.parametrize(
    ("name", "servers"),
    [
        *((name, OUTSIDE) for name in ("example.com", "www.example.com", "a.wiki.example.com", "notmesh.internal")),
        ("db.dns.podman", []),
        *((name, OFFICE) for name in ("office.lan", "nas.office.lan")),
        *((name, None) for name in ("db", "db.web1", "mesh.internal", "a.b.mesh.internal", "wiki.example.com")),
        *((str(dns.reversename.from_address(ip))[:-1], None) for ip in ("10.32.0.1", "10.47.255.255", "fd00::1")),
        *((str(dns.reversename.from_address(ip))[:-1], OUTSIDE) for ip in ("10.31.255.255", "10.48.0.0", "fd01::1")),
    ],
)
def test_each_name_goes_to_its_own_resolvers_or_to_none(tmp_path, name, servers):
    assert stand_in.servers_for(plan_of(tmp_path), WEB, name) == servers


@pytest.mark.parametrize(
    ("servers", "names"),
    [
        (None, "a.apps.org a.b.apps.org nas.apps.org a.nas.apps.org test.apps.org a.test.apps.org vps.apps.org"),
        (None, "a.office.lan a.w.lan.apps.org a.sites.mesh.internal"),
        (OUTSIDE, "apps.org a.xapps.org a.b.sites"),
        (OFFICE, "office.lan lan.apps.org a.lan.apps.org w.lan.apps.org"),
    ],
)
def test_no_name_that_a_wildcard_matches_is_forwarded(tmp_path, servers, names):
    domains = ("apps.org", "test.apps.org", "w.lan.apps.org", "office.lan", "sites.mesh.internal")
    signed = SignedDns(
        names={"nas.apps.org": ("db",)},
        wildcard_names={f"*.{domain}": ("db",) for domain in domains},
        resolvers=dict.fromkeys(("office.lan", "lan.apps.org"), ("172.20.0.53:8600",)),
        spared=frozenset({"vps.apps.org"}),
    )
    plan = plan_of(tmp_path, signed)
    for name in names.split():
        assert stand_in.servers_for(plan, WEB, name) == servers, name


def test_nothing_is_forwarded_while_the_mesh_file_is_unknown(tmp_path):
    assert stand_in.servers_for(plan_of(tmp_path, SignedDns(is_unknown=True)), WEB, "www.example.com") is None


def test_a_response_is_written_before_the_agent_can_crash(agent):
    agent.answer("db.mesh.internal")
    response = agent.stand_in_answers(make_query("DB.Mesh.internal", "A", use_edns=0))
    assert addresses(response) == ["10.32.0.10"] and response.edns == 0
    assert addresses(agent.stand_in_answers(make_query("db.mesh.internal", "AAAA"))) == ["fd00::a20:a"]


def long_lived_response(query):
    response = make_response(query)
    response.answer.append(dns.rrset.from_text("nas.", 300, "IN", "CNAME", "nas.example.com."))
    response.answer.append(dns.rrset.from_text("nas.example.com.", 2, "IN", "A", "192.0.2.80"))
    response.authority.append(dns.rrset.from_text("example.com.", 3600, "IN", "SOA", "ns. admin. 1 2 3 4 3600"))
    return response


def test_a_stored_response_of_a_resolver_is_repeated_with_short_ttls(agent):
    query = make_query("nas", "A")
    agent.last.note(query.to_wire(), IPv4Address(WEB), long_lived_response(query).to_wire())
    response = agent.stand_in_answers(make_query("nas", "A", use_edns=0))
    assert [rrset.ttl for rrset in (*response.answer, *response.authority)] == [5, 2, 5]


def test_shorter_ttls_change_neither_the_edns_flags_nor_the_length_of_a_malformed_response():
    response = long_lived_response(make_query("nas", "A", want_dnssec=True))
    response.want_dnssec()
    wire = response.to_wire()
    assert from_wire(stand_in.with_short_ttls(wire)).ednsflags == response.ednsflags
    assert all(len(stand_in.with_short_ttls(wire[:size])) == size for size in range(len(wire)))


def test_a_half_written_line_loses_no_other_response(agent):
    agent.answer("db.mesh.internal")
    with agent.path.open("a") as file:
        file.write('["10.32.0.20","x.mesh.internal",1,"00')
    assert addresses(agent.stand_in_answers("db.mesh.internal")) == ["10.32.0.10"]


def test_a_client_gets_only_its_own_responses(agent):
    agent.answer("db.mesh.internal")
    assert agent.stand_in_answers("db.mesh.internal", OTHER) is None
    for client in (HOST, STRANGER):
        assert agent.stand_in_answers("db.mesh.internal", client).rcode() == dns.rcode.REFUSED
    assert agent.stand_in_answers("www.example.com", STRANGER).rcode() == dns.rcode.REFUSED


async def test_a_missing_short_name_is_withheld_until_it_exists(agent):
    async with agent.running():
        for name in ("new.mesh.internal", "example.com.mesh.internal"):
            agent.answer(name)
        assert agent.stand_in_answers("new.mesh.internal") is None
        assert agent.stand_in_answers("example.com.mesh.internal").rcode() == dns.rcode.NXDOMAIN
        agent.names.add("new", "10.32.0.11")
    assert addresses(agent.stand_in_answers("new.mesh.internal")) == ["10.32.0.11"]


async def test_responses_follow_a_change_and_end_with_their_container(agent):
    async with agent.running():
        for client in (WEB, OTHER):
            agent.answer("db.mesh.internal", client)
        agent.names.entries.pop()
        agent.names.add("db", "10.32.0.12")
        agent.plan["containers"] = {WEB: {}}
    assert addresses(agent.stand_in_answers("db.mesh.internal")) == ["10.32.0.12"]
    assert not addresses(agent.stand_in_answers("db.mesh.internal", OTHER))


def test_a_flood_of_names_displaces_only_its_own_and_the_file_stays_small(agent, monkeypatch):
    monkeypatch.setattr(last_responses, "QUESTIONS_MAX", 20)
    agent.answer("db.mesh.internal")
    for number in range(200):
        agent.answer(f"n{number}.example.mesh.internal", OTHER)
    assert addresses(agent.stand_in_answers("db.mesh.internal")) == ["10.32.0.10"]
    assert len(agent.path.read_text().splitlines()) < 200


def test_a_file_that_cannot_be_updated_is_deleted(agent, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(last_responses.os, "write", Mock(side_effect=OSError("No space left on device")))
        agent.answer("db.mesh.internal")
    assert not agent.path.exists()
