"""A rule with `host:` matches the own addresses of the host whose ID was signed, and nothing else."""

import asyncio
import json
from ipaddress import IPv4Address, ip_network

import pytest

from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, OTHER_BLOCK, OWN_BLOCK, ULA, Host
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.base.errors import UserError
from weavemesh.linux.nftables.elements import at_addresses, set_of
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.files import PolicyFiles
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Hosts, Policies
from weavemesh.policy.requests import ConnectionRequest

DB = Entry(IPv4Address("10.32.0.9"), "db", "container", labels={"app": "db"})
VPS = Entry(IPv4Address("10.32.0.65"), "vps1", "host")
NAMESAKE = Entry(IPv4Address("10.32.0.129"), "vps1", "host")
CONTAINER = Entry(FAR, "vps1", "container", labels={"vps1": ""})
PHONE = Entry(FAR + 1, "phone", "container", labels={DEVICE_LABEL: "true"})


def document(peers, **ids):
    rules = {"in": [{"from": peers}], "out": [{"to": peers}]}
    return {"policies": {"db": {"for": "app=db", **rules}}} | ({"hosts": ids} if ids else {})


class Agent:
    """The policies of a host with the container `db`. The host `vps1` has a container and a device."""

    def __init__(self, host, directory, pool):
        self.host, self.parts = host, PolicyParts(host, directory, pool)
        directory.put("db", DB)
        host.say(OTHER, VPS, CONTAINER, PHONE)
        host.say(LIAR, NAMESAKE)

    def sign(self, peers, **ids):
        self.parts.sources.set_signed([document(peers, **ids)])

    async def ingress(self, address):
        return (await self._evaluate(str(address), "db")).ingress

    async def allows(self, address):
        allowed = (await self.ingress(address)).allowed
        assert (await self._evaluate("db", str(address))).egress.allowed == allowed
        return allowed

    async def _evaluate(self, client, server):
        request = ConnectionRequest(client=client, server=server, protocol="tcp", port=80)
        return await self.parts.service.evaluate(request)


@pytest.fixture
def run(tmp_path):
    def run(check, *, third="third", reachable=(OTHER, LIAR)):
        host = Host(tmp_path)
        host.documents.members, host.documents.reachable = {OTHER: "vps1", LIAR: third}, reachable
        asyncio.run(host.run(lambda directory, pool: check(Agent(host, directory, pool))))

    return run


@pytest.mark.parametrize(
    ("peer", "ids", "wanted"),
    [
        ("host:vps1", {"vps1": OTHER}, [VPS]),
        ("host:VPS1", {"vps1": OTHER}, [VPS]),
        ("host:old-name", {"old-name": OTHER}, [VPS]),
        ("host:*", {}, [VPS, NAMESAKE]),
        ("host:vps1", {}, []),
    ],
)
def test_the_kernel_and_why_match_only_the_signed_host(run, peer, ids, wanted):
    others = (VPS, CONTAINER, PHONE, NAMESAKE)

    async def check(agent):
        agent.sign(peer, **ids)
        for entry in others:
            for address in (entry.address, embedded_address(ULA, entry.address)):
                assert await agent.allows(address) == (entry in wanted), address

    run(check, third="vps1")
    rules = compiled(peer, **ids)
    assert [entry for entry in others if is_in_set(rules, entry)] == wanted


def compiled(peer, **ids):
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh((ip_network("10.32.0.0/12"), ip_network("fd57::a20:0/108")))
    rules.set_policies(Policies(read(document(peer, **ids), is_mesh_file=True)))
    rules.set_own({DB.address: DB})
    rules.set_pods(OTHER, [VPS, CONTAINER, PHONE])
    rules.set_pods(LIAR, [NAMESAKE])
    return rules


def is_in_set(rules, entry):
    table = rules.table()
    (number,) = {set_.number for set_ in table.sets}
    elements = (element for group in table.groups.values() for element in at_addresses(group, {int(entry.address)}))
    return number in map(set_of, elements)


@pytest.mark.parametrize("successor", [OTHER, LIAR])
def test_a_rule_follows_its_host_and_does_not_pass_to_a_container_with_the_former_address(successor):
    rules = compiled("host:vps1", vps1=OTHER)
    chains = rules.table().chains
    moved, heir = Entry(FAR + 5, "vps1", "host"), Entry(VPS.address, "vps1", "container")
    rules.change_pods(OTHER, {int(moved.address): moved})
    rules.change_pods(successor, {int(heir.address): heir})
    assert is_in_set(rules, moved) and not is_in_set(rules, heir)
    assert rules.table().chains != chains, "open connections are evaluated again"


def test_a_host_that_is_off_keeps_its_rule_until_it_loses_its_address(run):
    async def check(agent):
        agent.sign("host:vps1", vps1=OTHER)
        assert await agent.allows(VPS.address)
        assert not await agent.parts.problems() and not [*agent.parts.service.status_lines()]
        table = agent.host.table
        table.set_ranges({table.own_name: (OWN_BLOCK,), LIAR: (OTHER_BLOCK, LIARS_BLOCK)})
        assert not await agent.allows(VPS.address)
        assert [*agent.parts.service.status_lines()] == [
            ("Note", "policies name hosts that are no longer in the mesh: vps1")
        ]

    run(check, reachable=(LIAR,))


@pytest.mark.parametrize(
    ("signed", "reachable", "remedy"),
    [
        pytest.param(OTHER, (OTHER, LIAR), None, id="a namesake beside the signed host"),
        pytest.param(OTHER, (LIAR,), f"run `weavemesh rmpeer {OTHER}`, then apply", id="rebuilt"),
        pytest.param("d" * 16, (LIAR,), "yours, apply the mesh file again", id="rebuilt and removed"),
    ],
)
def test_status_and_why_say_when_a_rebuilt_host_needs_a_new_signature(run, signed, reachable, remedy):
    async def check(agent):
        agent.sign("host:vps1", vps1=signed)
        problems = await agent.parts.problems()
        assert [problem.code for problem in problems] == ["policy-host-replaced"] * bool(remedy)
        assert all(remedy in problem.remedy and LIAR in problem.sentence for problem in problems)
        assert f"signed for {signed}, but this host is {LIAR}" in (await agent.ingress(NAMESAKE.address)).remedy

    run(check, third="vps1", reachable=reachable)


@pytest.mark.parametrize(("third", "name"), [("third", "vps1"), ("vps1", OTHER)])
def test_why_advises_the_hosts_name_or_its_id_if_the_name_is_ambiguous(run, third, name):
    async def check(agent):
        agent.sign("app=web")
        assert (await agent.ingress(VPS.address)).remedy == f"add an ingress rule for host:{name} and tcp/80 to db"

    run(check, third=third)


def test_only_the_mesh_file_can_name_hosts(run):
    async def check(agent):
        sources = agent.parts.sources
        for refused in (document("host:*"), document("host:vps1")):
            with pytest.raises(UserError, match="only the mesh file can name hosts"):
                sources.apply([refused])
            with pytest.raises(UserError, match="only the mesh file can name hosts"):
                PolicyFiles().add(json.dumps(refused), name="file")
        with pytest.raises(UserError, match="unknown field `hosts`"):
            sources.apply([document("host:vps1", vps1=OTHER)])
        sources.apply([document("app=web")])
        assert (await agent.ingress(VPS.address)).remedy.endswith("to a short-form policy in the mesh file")

    run(check)


@pytest.mark.parametrize(
    ("policy", "error"),
    [
        ('{for: any, in: [{from: ["host:*", "!host:vps1"]}]}', "a host cannot be excluded"),
        ('{for: any, out: [{to: [any, "!host:vps1"]}]}', "a host cannot be excluded"),
        ('{for: any, in: [{from: [any, "!10.0.0.0/8", "!host:vps1"]}]}', "a host cannot be excluded"),
        ('{for: any, in: [{from: ["host:*", "!10.32.0.1"]}]}', "excludes nothing"),
        ('{for: any, in: [{from: "host:"}]}', "does not name a host"),
        ('{for: any, in: [{from: "host:vps*"}]}', "does not name a host"),
        ('{for: any, in: [{from: "host:a,host:b"}]}', "in brackets"),
        ('{for: any, in: [{from: "app=web,host:a"}]}', "an item of its own"),
        ("{for: any, in: [{from: [host: vps1]}]}", "without a space"),
        ("{for: host:vps1, out: none}", "a policy for hosts cannot have `out`"),
        ("{for: 'app=web,host:vps1', in: none}", "stands alone in `for`"),
        ("{for: 'host:', in: none}", "does not name a host"),
        ("{for: '!host:vps1', in: none}", "a host cannot be excluded"),
    ],
)
def test_mistakes_are_refused(policy, error):
    files = PolicyFiles()
    files.is_mesh_file = True
    with pytest.raises(UserError, match=error):
        files.add(f"policies:\n  db: {policy}", name="mesh.yaml")


def test_a_stored_policy_of_an_earlier_release_with_a_host_beside_any_stays_readable():
    (policy,) = read(document(["any", "!host:vps1"]), is_local=True)
    assert policy.ingress[0].peers is None


def test_hosts_with_other_ids_have_other_fingerprints():
    one, other = (Policies(read(document("host:a", a=peer), is_mesh_file=True)) for peer in (OTHER, LIAR))
    assert one.policies[0].host_peers == (Hosts("a", OTHER),)
    assert one.fingerprint != other.fingerprint
