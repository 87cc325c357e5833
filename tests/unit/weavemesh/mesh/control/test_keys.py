"""The other hosts learn at once which secrets this host accepts."""

from unittest.mock import AsyncMock, Mock

from gossip import PublishSummary
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.base.request import Nothing
from weavemesh.credentials.accepted_secrets import begin_rotation, end_rotation
from weavemesh.mesh.control.keys import KeyService
from weavemesh.mesh.control.requests import RELOAD_SECRETS


async def test_each_step_of_a_rotation_is_published_with_the_proofs_of_the_accepted_secrets(tmp_path):
    async with running_agent(tmp_path) as agent:
        host, name = agent.host, agent.host.identity.name
        keys = KeyService(host.mesh, host.peers, host.membership, Mock(), Mock(), every_s=None, without_gossip=Mock())
        reload = keys.answers()[RELOAD_SECRETS]
        agent.patch.setattr(host.mesh._runner, "feed", feed := Mock(wraps=host.mesh._runner.feed))

        def published_proofs():
            events = [call.args[0] for call in feed.call_args_list]
            return [event.proofs for event in events if isinstance(event, PublishSummary)][-1]

        old = host.mesh.secrets.newest
        _, new = begin_rotation(tmp_path / "secret")
        await reload(Nothing())
        assert published_proofs() == (new.proof(name), old.proof(name))
        end_rotation(tmp_path / "secret")
        await reload(Nothing())
        assert published_proofs() == (new.proof(name),)


async def test_a_secret_that_the_kubelet_has_replaced_is_published_without_a_request():
    async def follow(on_change):
        on_change()

    mesh = Mock(secrets=Mock(follow=follow))
    await KeyService(mesh, Mock(), Mock(), AsyncMock(), Mock(), every_s=None, without_gossip=Mock()).run()
    assert mesh.publish.called
