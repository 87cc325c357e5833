"""An ephemeral host says what its lease has cost it, disconnects its pods, and makes no other host ephemeral."""

from ipaddress import IPv4Network, ip_address
from unittest.mock import AsyncMock, Mock

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.invitations.requests import INVITE
from weavemesh.access.invitations.token import Grant
from weavemesh.agent.ephemeral_notes import EphemeralNotes
from weavemesh.config.options import Options
from weavemesh.mesh.directory.model import Description
from weavemesh.policy.requests import APPLY

POD = "net/pod/eth0"
BLOCK, OTHER_BLOCK = IPv4Network("10.32.1.0/24"), IPv4Network("10.32.2.0/24")


async def test_a_pod_is_disconnected_while_it_may_not_use_its_address(tmp_path):
    async with running_agent(tmp_path, is_ephemeral=True) as agent:
        await agent.add_pod()
        pool, wiring = agent.host.pool, agent.services["PodService"].wiring
        agent.patch.setattr(wiring, "disconnect", AsyncMock())
        agent.patch.setattr(wiring, "repair", AsyncMock(return_value=False))

        def is_connected():
            return wiring.repair.called and wiring.repair.call_args.args[0](POD) is not None

        agent.patch.setattr(pool.allocator, "unusable", lambda: frozenset({POD}))
        pool.changed.notify()
        await until(lambda: wiring.repair.called)
        wiring.disconnect.assert_awaited_with({POD})
        assert not is_connected()
        [problem] = await agent.services["EphemeralNotes"].problems()
        assert problem.code == "address-reclaimed" and "pod (10.32.0.2)" in problem.sentence

        agent.patch.setattr(pool.allocator, "unusable", frozenset)
        pool.changed.notify()
        await until(is_connected)


async def test_the_rules_of_a_container_that_has_lost_its_address_apply_only_on_its_bridge(tmp_path):
    async with running_agent(tmp_path, is_ephemeral=True) as agent:
        await agent.ask(APPLY, documents=[{"policies": {"closed": {"for": "app=closed", "in": "none", "out": "none"}}}])
        await agent.add_pod(app="closed")
        pool, directory, enforcer = agent.host.pool, agent.host.directory, agent.services["Enforcer"]
        directory.set_description(POD, Description("id", "docker", bridged=("192.168.1.7/24",)))
        agent.patch.setattr(agent.services["PodService"].wiring, "disconnect", AsyncMock())

        async def addresses_with_rules(unusable):
            agent.patch.setattr(pool.allocator, "unusable", lambda: frozenset(unusable))
            pool.changed.notify()
            await until(lambda: (POD in directory.pods()) != bool(unusable))
            await enforcer.wait_applied()
            maps = (found for found in agent.tables["policy"].maps if found.name.endswith("-pods"))
            return {str(ip_address(packed)) for found in maps for (packed,) in found.elements}

        assert await addresses_with_rules([POD]) == {"192.168.1.7"}
        assert await addresses_with_rules([]) == {"192.168.1.7", "10.32.0.2"}


async def test_the_status_says_which_blocks_were_lost_during_an_absence():
    allocator = Mock(is_expired=False, expires_at=None, unusable=frozenset, owned=lambda _: (BLOCK,))
    host = Mock(config=Mock(is_ephemeral=True, lease_s=60), pool=Mock(allocator=allocator))
    notes = EphemeralNotes(host)
    await notes.open()
    [notify] = host.pool.changed.watch.call_args.args

    def notes_after_absence(block):
        allocator.is_expired = True
        notify()
        allocator.is_expired = False
        allocator.owned = lambda _: (block,)
        notify()
        return " ".join(text for label, text in notes.status_lines() if label == "Note")

    assert not notes_after_absence(BLOCK)
    assert f"lost the addresses {BLOCK}" in notes_after_absence(OTHER_BLOCK)


async def test_an_invitation_of_an_ephemeral_host_warns_and_does_not_pass_the_option_on(tmp_path):
    async with running_agent(tmp_path, is_ephemeral=True, written=Options(ephemeral=True)) as agent:
        invited = await agent.ask(INVITE, uses=1, expires_s=3600)
    assert any("ephemeral" in note for note in invited.notes)
    assert "--ephemeral" not in invited.options
    assert not any("ephemeral" in field for field in Grant.__struct_fields__)
