"""A Kubernetes node takes the routes and names of the mesh file, and nothing in it can block or isolate its pods."""

import zlib
from types import SimpleNamespace

import pytest
from dns.message import make_query
from dns.rcode import SERVFAIL
from msgspec.structs import replace

from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.admin.requests import SUBMIT, TRUST
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.containers.dns.requests import REPLICAS
from weavemesh.containers.dns.wire import Question
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status.config_drift import keyless_nodes
from weavemesh.policy.sources import Source

KEY, OTHER_KEY = AdminKey.generate(), AdminKey.generate()
CONTENT = Content(
    policies={"closed": {"policies": {"closed": {"for": "any", "in": "none"}}}, "later": {"kind": "Unknown"}},
    routes={"172.20.0.0/16": (("office", "b" * 16),)},
    names={"wiki.example.com": ("172.20.0.7",)},
)
ROUTED = "drop wmv1 pod > eth0 172.20.0.7"


def running_node(path, key=KEY):
    return running_agent(path, admin=key and TrustAnchor(key.public), node="uid/n1")


async def submit(agent, **changes):
    revision = Revision.sign(KEY, CONTENT, number=2, ring_id=agent.host.pool.allocator.ring_id.hex(), parent=None)
    await agent.ask(SUBMIT, signed=replace(revision, **changes).signed(KEY).encode())


async def assert_pods_work(agent, *codes):
    admin = agent.services["AdminService"]
    await admin._reconciler.wait_attempted()
    await admin.serving()
    await agent.services["PolicySources"].set_cluster(Source())
    await agent.add_pod()
    agent.assert_verdicts("accept wm0 far > wmv1 pod \n accept wmv1 pod > wm0 far")
    assert [problem.code for problem in await admin.problems()] == [*codes]


async def test_a_node_takes_routes_and_names_but_no_policies(tmp_path):
    async with running_node(tmp_path) as agent:
        await assert_pods_work(agent, "revision-missing")
        await submit(agent)
        await assert_pods_work(agent)
        agent.assert_verdicts(ROUTED)


@pytest.mark.parametrize("body", [b"damaged", zlib.compress(b'{"later": 1}')], ids=len)
async def test_a_revision_that_cannot_be_read_is_only_reported(tmp_path, body):
    async with running_node(tmp_path) as agent:
        await submit(agent, body=body)
        await assert_pods_work(agent, "revision-unsupported")


@pytest.mark.parametrize("is_removed", [True, False])
async def test_a_lost_revision_leaks_neither_packets_nor_queries(tmp_path, is_removed):
    async with running_node(tmp_path) as agent:
        await submit(agent)
    with StateDirectory.open(agent.host.folder.path) as folder:
        folder.write(state_files.REVISION, b"damaged")
        if is_removed:
            folder.remove(state_files.REVISION)
    async with running_node(tmp_path) as agent:
        await assert_pods_work(agent, "revision-missing")
        agent.assert_verdicts(ROUTED)
        assert agent.services["DnsService"]._forwarder.refusal(Question.of(make_query("a.lan", "A"))) == SERVFAIL
        await submit(agent)
        await assert_pods_work(agent)


async def test_only_the_manifest_decides_which_key_is_trusted(tmp_path):
    async with running_node(tmp_path) as agent:
        await submit(agent)
        with pytest.raises(UserError, match="DaemonSet"):
            await agent.ask(TRUST, anchor=OTHER_KEY.public)
    missing = ["revision-missing"]
    for key, codes, applies in ((OTHER_KEY, missing, True), (KEY, [], True), (None, [], False), (KEY, missing, False)):
        async with running_node(tmp_path, key) as agent:
            await assert_pods_work(agent, *codes)
            assert bool([*agent.host.peers.routes]) == applies
            assert bool((await agent.ask(REPLICAS, name="wiki.example.com")).addresses) == applies


@pytest.mark.parametrize("config", [None, ConfigSummary(), ConfigSummary(has_routes=True, routes="other")])
def test_nodes_without_the_routes_of_the_file_are_named(config):
    node = SimpleNamespace(name="b" * 16, display_name="n1", node="uid/n1", config=config)
    ((problem, matters),) = keyless_nodes(ConfigSummary(file_routes="some"), [node])
    assert (problem.peers, matters) == ((node.name,), True)
