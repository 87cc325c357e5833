"""The agent's services keep pods closed until the operator opens them, even if rules or files are missing."""

from ipaddress import ip_address

import pytest

from gossip import Mesh
from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.containers.pods.requests import EXPOSE, HIDE
from weavemesh.mesh.directory import document
from weavemesh.policy.enforce.enforcer import NotEnforced
from weavemesh.policy.sources import FILE


@pytest.mark.parametrize(
    ("evidence", "verdict"), [("file", "drop"), ("table", "drop"), ("document", "drop"), (None, "accept")]
)
async def test_lost_policies_close_all_containers(tmp_path, monkeypatch, evidence, verdict):
    if evidence == "file":
        (tmp_path / FILE).touch(0o600)
    elif evidence == "document":
        monkeypatch.setattr(Mesh, "document", lambda *_: document.encode((), document.pack_policies(b"[{}]"))[0])
    for tables in ({"policy": None} if evidence == "table" else {}, {}):
        async with running_agent(tmp_path, tables=tables) as agent:
            await agent.add_pod()
            agent.assert_verdicts(f"{verdict} wm0 far > wmv1 pod \n {verdict} wmv1 pod > wm0 far")


async def test_no_pod_starts_while_the_kernel_refuses_the_packet_filter(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.rejected.add("pods")
        agent.patch.setattr("weavemesh.containers.pods.service.FILTER_DEADLINE_S", 0)
        await agent.ask(EXPOSE, address="10.32.0.9")
        with pytest.raises(NotEnforced):
            await agent.add_pod()


async def test_outsiders_reach_pods_and_dns_only_while_the_host_is_exposed(tmp_path):
    async with running_agent(tmp_path) as agent:
        serves = agent.services["DnsService"]._server._serves
        for request, verdict in ((HIDE, "reject"), (EXPOSE, "accept"), (HIDE, "reject")):
            await agent.ask(request)
            agent.assert_verdicts(f"{verdict} eth0 lan > wmv1 pod \n drop wmdevices laptop > wmv1 pod")
            assert serves(ADDRESSES["far"][0]) and serves(ip_address("192.168.1.7")) == (request is EXPOSE)
