"""A host enforces only what its admin key has signed, and closes its containers if it cannot."""

import zlib
from unittest.mock import MagicMock, Mock

import pytest
from dns.message import make_query
from dns.rcode import SERVFAIL
from msgspec.structs import replace

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import returning, running_agent
from weavemesh.access.admin import saved
from weavemesh.access.admin.requests import CLAIMS, SUBMIT, TRUST
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.admin.service import AdminService
from weavemesh.access.admin.trust import TrustFiles
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.containers.dns.requests import REPLICAS
from weavemesh.containers.dns.wire import Question
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.policy.enforce.enforcer import NotEnforced
from weavemesh.policy.requests import APPLY

KEY, OTHER_KEY = AdminKey.generate(), AdminKey.generate()
CONTENT = Content(
    policies={"closed": {"policies": {"closed": {"for": "any", "in": "none"}}}},
    routes={"172.20.0.0/16": (("office", "b" * 16),)},
    names={"wiki.example.com": ("172.20.0.7",)},
    resolvers={"office.lan": ("172.20.0.53",)},
)
ROUTED = "drop - lan > eth0 172.20.0.7"
ENFORCED = f"drop wm0 far > wmv1 pod \n accept wmv1 pod > wm0 far \n {ROUTED}"
CLOSED = "drop wm0 far > wmv1 pod \n drop wmv1 pod > wm0 far"


async def submit(agent, number, *, key=KEY, parent=None, **changes):
    revision = Revision.sign(
        key, CONTENT, number=number, ring_id=agent.host.pool.allocator.ring_id.hex(), parent=parent
    )
    revision = replace(revision, **changes).signed(key)
    await agent.ask(SUBMIT, signed=revision.encode())
    return revision


async def test_no_container_starts_before_the_required_revision_is_enforced(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        with pytest.raises(NotEnforced):
            await agent.add_pod()
        agent.fill_disk()
        await submit(agent, 2)
        agent.assert_verdicts(ENFORCED)
        assert (await agent.ask(REPLICAS, name="wiki.example.com")).addresses == ("172.20.0.7",)
        await agent.services["Enforcer"].wait_for_pod("net/pod/eth0")


async def test_a_host_claims_the_revision_that_it_has_applied(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        revision, name = await submit(agent, 2), agent.host.identity.name
        await until(lambda: summary_of(agent.host.mesh.core.peer(name)).config.tag == revision.tag)
        claim = (await agent.ask(CLAIMS))[name]
        assert (claim.reachable, claim.config.admin_key, claim.config.tag) == (True, KEY.public, revision.tag)


async def test_too_many_local_policies_are_refused_before_they_are_read(tmp_path):
    async with running_agent(tmp_path) as agent:
        with pytest.raises(UserError, match="too many policies for one host, which can have 256 KiB"):
            await agent.ask(APPLY, documents=({"policies": {f"p{n}": "invalid" for n in range(20_000)}},))


async def test_a_revision_of_another_key_mesh_or_parent_changes_nothing(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        parent = await submit(agent, 3)
        for wrong in ({"key": OTHER_KEY}, {"ring_id": "other"}, {"parent": None}, {"number": 2}):
            with pytest.raises(UserError):
                await submit(agent, **{"number": 4, "parent": parent, "body": b""} | wrong)
    async with running_agent(tmp_path) as agent:
        await agent.services["AdminService"].serving()
        await agent.add_pod()
        agent.assert_verdicts(ENFORCED)


@pytest.mark.parametrize("is_trusted", [True, False])
@pytest.mark.parametrize("is_backup", [False, True])
async def test_a_host_that_has_lost_its_mesh_file_denies_everything(tmp_path, is_backup, is_trusted):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        empty = await submit(agent, 2, body=b"")
        await submit(agent, 3, parent=empty)
        await agent.ask(TRUST, anchor=KEY.public if is_trusted else None)
    # A stopping agent may store its revision again, so the file is lost only afterwards.
    with StateDirectory.open(tmp_path) as folder:
        saved.write(folder, saved.Saved(empty if is_backup else None))
    for _restart in range(2):
        async with running_agent(tmp_path) as agent:
            with pytest.raises(UserError):
                await submit(agent, 2, body=b"")
            with pytest.raises(NotEnforced):
                await agent.add_pod()
            await agent.services["Enforcer"].wait_applied()
            agent.assert_verdicts(f"{CLOSED} \n {ROUTED}")
            assert (await agent.ask(REPLICAS, name="wiki.example.com")).addresses == ("172.20.0.7",)
            assert agent.services["DnsService"]._forwarder.domain_of("nas.office.lan")


async def test_a_host_that_cannot_know_the_names_of_the_mesh_file_forwards_no_query(tmp_path):
    question = Question.of(make_query("nas.office.lan", "A"))
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public, 2)) as agent:
        forwarder = agent.services["DnsService"]._forwarder
        assert forwarder.refusal(question) == SERVFAIL
        await submit(agent, 2)
        assert forwarder.refusal(question) is None


@pytest.mark.parametrize("body", [b"damaged", zlib.compress(b'{"policies": {"later": {"kind": "Unknown"}}}')], ids=len)
async def test_policies_that_cannot_be_read_deny_everything(tmp_path, body):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        await submit(agent, 2, body=body)
        await agent.add_pod()
        agent.assert_verdicts(CLOSED)


@pytest.mark.parametrize("anchor", [None, OTHER_KEY.public], ids=["removed", "replaced"])
async def test_a_retired_key_signs_nothing_more_but_its_policies_stay(tmp_path, anchor):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        parent = await submit(agent, 2)
        await agent.add_pod()
        await agent.ask(TRUST, anchor=anchor)
        with pytest.raises(UserError):
            await submit(agent, 3, parent=parent, body=b"")
        await agent.services["Enforcer"].wait_applied()
        agent.assert_verdicts(ENFORCED)
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        with pytest.raises(UserError):
            await submit(agent, 3, parent=parent)


@pytest.mark.parametrize("ring_id", [b"\1", None])
async def test_a_gossiped_revision_is_passed_on_but_starts_no_container_if_the_kernel_refuses_it(tmp_path, ring_id):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        mesh, pool, sources = MagicMock(own=agent.host.mesh.own), Mock(allocator=Mock(ring_id=ring_id)), MagicMock()
        policy, routes = (
            Mock(wait_applied=Mock(side_effect=UserError("no", remedy=""))),
            MagicMock(set_signed=returning()),
        )
        host = replace(agent.host, mesh=mesh, pool=pool)
        admin = AdminService(host, sources=sources, policy=policy, routes=routes, dns=Mock())
        signed = Revision.sign(KEY, CONTENT, number=2, ring_id="01", parent=None).encode()
        mesh.listen.call_args.args[1](Mock(payload=signed, source="peer"))
        if ring_id is None:
            pool.allocator.ring_id = b"\1"
            pool.changed.watch.call_args.args[0]()
        assert mesh.feed.called and sources.set_signed.call_args.args == ([*CONTENT.policies.values()],)
        assert await admin._reconcile() and sources.set_incomplete.call_args.args[0]


@pytest.mark.parametrize(("domain", "is_reported"), [("mesh.internal", False), ("lan", True), (None, True)])
async def test_options_that_disable_a_part_of_the_mesh_file_are_reported(tmp_path, domain, is_reported):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public), dns_domain=domain) as agent:
        await submit(agent, 2)
        assert bool([*agent.services["DnsService"].status_lines()]) == is_reported


@pytest.mark.parametrize("clear", [False, True])
async def test_a_forgotten_key_takes_its_policies_and_routes_along_only_on_request(tmp_path, clear):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        await submit(agent, 2)
        await agent.add_pod()
        await agent.ask(TRUST, anchor=None, clear=clear)
        await agent.services["Enforcer"].wait_applied()
        agent.assert_verdicts("accept wm0 far > wmv1 pod \n accept - lan > eth0 172.20.0.7" if clear else ENFORCED)
        assert (saved.read(agent.host.folder).revision is None) == clear


async def test_the_record_of_the_key_is_back_in_the_run_directory_after_a_boot(tmp_path):
    run_dir = tmp_path / "run"
    run_dir.mkdir(mode=0o700)
    for _boot in range(2):
        async with running_agent(tmp_path, admin=TrustAnchor(KEY.public), run_dir=run_dir) as agent:
            await agent.services["AdminService"]._reconciler.wait_attempted()
        assert state_files.ADMIN_TRUST.path(run_dir).exists()
        state_files.ADMIN_TRUST.path(run_dir).unlink()


async def test_no_container_starts_under_a_revision_that_was_replaced_while_it_was_applied(tmp_path):
    def receive(number):
        signed = Revision.sign(KEY, CONTENT, number=number, ring_id="01", parent=None).encode()
        mesh.listen.call_args.args[1](Mock(payload=signed, source="peer"))

    async def receive_third(**_):
        receive(3)

    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        mesh = MagicMock(own=agent.host.mesh.own)
        sources = MagicMock()
        host = replace(agent.host, mesh=mesh, pool=Mock(allocator=Mock(ring_id=b"\1")))
        policy = Mock(wait_applied=receive_third)
        admin = AdminService(host, sources=sources, policy=policy, routes=MagicMock(set_signed=returning()), dns=Mock())
        receive(2)
        for is_incomplete in (True, False):
            await admin._reconcile()
            assert bool(sources.set_incomplete.call_args.args[0]) == is_incomplete


async def test_a_new_key_is_on_disk_when_its_command_ends_or_the_operator_is_warned(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        assert not (await agent.ask(TRUST, anchor=OTHER_KEY.public)).sentences
        assert TrustFiles.of(agent.host.config).read().anchor.key == OTHER_KEY.public
        agent.fill_disk()
        assert (await agent.ask(TRUST, anchor=None)).sentences


async def test_no_container_starts_under_the_revision_of_a_mesh_that_the_host_has_left(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(KEY.public)) as agent:
        await submit(agent, 2)
        agent.patch.setattr(agent.services["AdminService"], "_ring_id", lambda: "other")
        agent.host.pool.changed.notify()
        with pytest.raises(NotEnforced):
            await agent.add_pod()
