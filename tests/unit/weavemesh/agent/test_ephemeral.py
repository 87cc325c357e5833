"""An ephemeral host says what its lease has cost it, disconnects its pods, and makes no other host ephemeral."""

from ipaddress import IPv4Network
from unittest.mock import AsyncMock, Mock

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.invitations.requests import INVITE
from weavemesh.access.invitations.token import Grant
from weavemesh.agent.ephemeral_notes import EphemeralNotes
from weavemesh.config.options import Options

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
        assert "disconnected from the mesh" in str([*agent.services["EphemeralNotes"].status_lines()])

        agent.patch.setattr(pool.allocator, "unusable", frozenset)
        pool.changed.notify()
        await until(is_connected)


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
