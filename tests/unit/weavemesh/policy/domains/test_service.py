"""Only the responses of the resolvers that a pod was given can open addresses for it."""

from ipaddress import ip_address
from unittest.mock import AsyncMock, Mock

from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.containers.pods.model import GATEWAY_IPV4

FIRST = ip_address("192.168.1.1")
SECOND = ip_address("192.168.9.1")
OF_MESH = {GATEWAY_IPV4, ADDRESSES["host"][0]}
PAYMENT = {"policies": {"payment": {"for": "app=payment", "out": [{"to": ["domain:api.example.com"]}]}}}


async def test_a_former_resolver_is_trusted_only_while_a_pod_that_has_it_runs(tmp_path, monkeypatch):
    of_host = {FIRST}
    monkeypatch.setattr("weavemesh.linux.resolv_conf.host_resolvers", lambda: frozenset(of_host))
    async with running_agent(tmp_path) as agent:
        domains = agent.services["DomainService"]
        agent.patch.setattr(domains, "_follower", follower := Mock(wait_applied=AsyncMock()))
        await domains.open()
        await domains.ready()
        agent.services["PolicySources"].apply([PAYMENT])
        await agent.add_pod(app="payment")
        assert follower.follow.call_args.kwargs["held"] == set(ADDRESSES["pod"])
        assert follower.follow.call_args.kwargs["resolvers"] == {FIRST}
        assert domains.resolvers == {FIRST, *OF_MESH}
        of_host = {SECOND}
        domains._refresh()
        assert follower.follow.call_args.kwargs["resolvers"] == {FIRST, SECOND}
        agent.host.directory.withdraw("net/pod/eth0")
        assert follower.follow.call_args.kwargs["resolvers"] == {SECOND}
