"""An invitation hands out the cluster secret only as often, and for as long, as the operator has said."""

import asyncio
import time
from ipaddress import ip_network
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from tests.toolkit.waiting import until
from tests.unit.weavemesh.mesh.control.transport.members import issuer
from tests.unit.weavemesh.operations.status.reports import report_of
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.invitations import guest, service
from weavemesh.access.invitations.requests import INVITE, REVOKE
from weavemesh.access.invitations.token import Grant, Invitation
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.credentials.accepted_secrets import begin_rotation
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.control.transport.listener import ControlListener
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status.text import overview
from weavemesh.policy.requests import APPLY


async def invite(agent, *, uses=1, **request):
    return Invitation.parse((await agent.ask(INVITE, uses=uses, expires_s=3600, **request)).invitation)


async def redeem(agent, invitation, peer="anne"):
    """Return "granted" or the refusal that a guest gets after its TLS handshake."""
    answers, tls = asyncio.Queue(), Mock()
    agent.guests.select_context(tls, invitation.name, None)
    connection = Mock(peer=peer, remote_address="192.0.2.7:1", send=answers.put_nowait)
    agent.guests.add(connection, tls.context)
    sealed = await answers.get()
    assert connection.close.called
    assert replace(invitation, key=bytes(32)).unseal(sealed) is None
    assert invitation.unseal(sealed) is not None
    answer = invitation.read_answer(sealed)
    return "granted" if isinstance(answer, Grant) else answer


@pytest.mark.parametrize("uses", [1, 2])
async def test_an_invitation_admits_only_as_many_hosts_as_it_has_uses(tmp_path, uses):
    async with running_agent(tmp_path) as agent:
        invitation = await invite(agent, uses=uses)
        answers = await asyncio.gather(*(redeem(agent, invitation, peer) for peer in "abc"))
        assert answers == ["granted"] * uses + ["used"] * (3 - uses)
        agent.fill_disk()
    async with running_agent(tmp_path) as agent:
        assert [await redeem(agent, invitation, peer) for peer in "cac"] == ["used", "granted", "used"]


@pytest.mark.parametrize("refusal", ["expired", "revoked", "secret-changed"])
async def test_an_ended_invitation_admits_nobody_even_after_a_restart(tmp_path, monkeypatch, refusal):
    async with running_agent(tmp_path) as agent:
        used, unused = await invite(agent), await invite(agent)
        assert await redeem(agent, used) == "granted"
        if refusal == "expired":
            monkeypatch.setattr(service, "time", Mock(time=lambda: time.time() + 3600))
        elif refusal == "revoked":
            await agent.ask(REVOKE)
            agent.fill_disk()
        else:
            begin_rotation(tmp_path / "secret")
            await agent.host.mesh.secrets.reload()
            assert await redeem(agent, unused) == refusal
            agent.host.peers.watch((noticed := asyncio.Event()).set)
            agent.host.mesh.publish()
            with pytest.raises(UserError):
                await invite(agent)
            await noticed.wait()
            (tmp_path / "secret.next").unlink()
            await agent.host.mesh.secrets.reload()
        assert await redeem(agent, used) == await redeem(agent, unused) == refusal
    async with running_agent(tmp_path) as agent:
        assert await redeem(agent, used) == await redeem(agent, unused) == refusal


async def test_a_rotation_that_began_without_an_agent_ends_an_invitation_for_good(tmp_path):
    async with running_agent(tmp_path) as agent:
        invitation = await invite(agent)
    for change in (lambda: begin_rotation(tmp_path / "secret"), (tmp_path / "secret.next").unlink):
        change()
        async with running_agent(tmp_path) as agent:
            assert await redeem(agent, invitation) == "secret-changed"


def test_a_guest_takes_only_a_refusal_without_encryption():
    invitation = Invitation(bytes(32), "fingerprint", ("192.0.2.1:6783",))
    grant = Grant(secret="secret", ipalloc_range=None, ipalloc_range6=None, ipalloc_default_subnet=None)
    assert invitation.read_answer(invitation.seal(msgspec.msgpack.encode(grant))) == grant
    assert invitation.read_answer(msgspec.msgpack.encode(grant)) is None
    assert invitation.read_answer(msgspec.msgpack.encode("expired")) == "expired"


async def test_a_full_disk_stops_a_use_but_not_a_revocation(tmp_path):
    async with running_agent(tmp_path) as agent:
        revoked, other = await invite(agent), await invite(agent)
        agent.fill_disk()
        await agent.ask(REVOKE, id=revoked.name)
        assert [await redeem(agent, revoked), await redeem(agent, other)] == ["revoked", "not-stored"]


async def test_a_guest_needs_the_key_and_gets_the_secret_with_the_trust_anchor(tmp_path, monkeypatch):
    anchor = TrustAnchor(AdminKey.generate().public, 7)
    monkeypatch.setattr("weavemesh.access.routes.gateways.Gateways.find", lambda *_, **__: "b" * 16)
    async with running_agent(tmp_path, admin=anchor, routes={ip_network("172.20.0.0/16"): ("office",)}) as agent:
        listener = await ControlListener.open(0, issuer=issuer(), host="127.0.0.1", guests=agent.guests)
        await listener.start()
        invited = await agent.ask(INVITE, uses=2, expires_s=3600)
        invitation = replace(Invitation.parse(invited.invitation), targets=(f"127.0.0.1:{listener.port}",))
        _, grant = await asyncio.to_thread(guest.redeem, invitation, run_dir=tmp_path)
        assert (grant.secret, grant.admin) == (agent.host.mesh.secrets.newest.text(), str(anchor))
        assert all(text in " ".join(invited.options) for text in (str(anchor), f"172.20.0.0/16={'b' * 16}"))
        assert listener._accepted.empty(), "a guest's connection must not become a control link"
        monkeypatch.setattr(Invitation, "name", invitation.name)
        with pytest.raises(UserError, match="does not know"):
            await asyncio.to_thread(guest.redeem, replace(invitation, key=bytes(32)), run_dir=tmp_path)
        listener.close()
        await until(lambda: listener.half_open == 0)


async def test_a_spent_invitation_is_only_in_the_details_of_the_status(tmp_path):
    async with running_agent(tmp_path) as agent:
        invitations, invitation = agent.services["InvitationService"], await invite(agent, uses=2)
        await redeem(agent, invitation, "a")
        assert "was used from 192.0.2.7, and is open for 1 more" in dict(invitations.status_lines())["Invitation"]
        await redeem(agent, invitation, "b")
        assert not [*invitations.status_lines()]
        details = overview(replace(report_of(), **await invitations.status()))
        assert f"{invitation.name} was used 2 times from 192.0.2.7\n" in details


async def test_an_invitation_for_a_former_port_is_pointed_out(tmp_path):
    async with running_agent(tmp_path) as agent:
        await invite(agent, endpoint="192.0.2.1:8443")
        assert "Note" not in dict(agent.services["InvitationService"].status_lines())
    async with running_agent(tmp_path, port=443) as agent:
        assert "Note" in dict(agent.services["InvitationService"].status_lines())


async def test_the_operator_is_warned_of_policies_that_the_new_host_will_not_get(tmp_path):
    async def warnings():
        notes = (await agent.ask(INVITE, uses=1, expires_s=3600)).notes
        return [note for note in notes if note.startswith("warning:")]

    async with running_agent(tmp_path) as agent:
        assert not await warnings()
        await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "in": "none"}}}])
        assert len(await warnings()) == 1
        other = Mock(node=None, config=ConfigSummary(is_empty=False))
        agent.patch.setattr(service, "summary_of", lambda _: other)
        assert len(await warnings()) == 2


async def test_a_host_that_trusts_no_revision_yet_passes_on_no_key(tmp_path):
    async with running_agent(tmp_path, admin=TrustAnchor(AdminKey.generate().public, 0)) as agent:
        invitation = await invite(agent)
        grant = await agent.services["InvitationService"]._redeem(invitation.name, "anne", "192.0.2.7")
        assert grant.admin is None, "the guest would refuse the revision number 0"


def test_a_guest_that_tries_again_is_the_same_guest(tmp_path):
    assert guest._identity(tmp_path).name == guest._identity(tmp_path).name


async def test_the_key_of_an_invitation_is_random_throughout(tmp_path):
    async with running_agent(tmp_path) as agent:
        first, second = await invite(agent), await invite(agent)
    for start in range(0, len(first.key), 8):
        assert first.key[start : start + 8] != second.key[start : start + 8]


async def test_only_a_revocation_may_use_the_reserved_disk_space(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.patch.setattr(StateDirectory, "write", write := Mock())
        await invite(agent)
        await agent.ask(REVOKE)
        await invite(agent)
        calls = [call for call in write.call_args_list if call.args[0] is state_files.INVITATIONS]
        assert [call.kwargs["is_urgent"] for call in calls] == [False, True, False]
