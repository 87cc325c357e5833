"""`weavemesh dns add` validates all addresses before it contacts the agent, and `dns list` omits no names."""

import asyncio

import pytest

from tests.unit.weavemesh.cli.commands import run
from tests.unit.weavemesh.sample import SampleAgent
from tests.unit.weavemesh.sample_agent import UNIVERSE, returning, running_agent
from weavemesh.cli.main import main
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.requests import NAMES

NO_AGENT = 3


@pytest.mark.parametrize("address", ["0.0.0.0", "0.1.2.3", "255.255.255.255"])
def test_an_address_of_no_host_gets_no_name_but_can_lose_one(tmp_path, capsys, address):
    assert main(["dns", "add", "printer", "192.0.2.9", address, "--run-dir", str(tmp_path)]) == 1
    assert f"{address} is not the address of a host" in capsys.readouterr().err
    assert main(["dns", "remove", "printer", address, "--run-dir", str(tmp_path)]) == NO_AGENT


def test_a_multicast_group_can_have_a_name(tmp_path):
    assert main(["dns", "add", "video", "239.1.1.1", "--run-dir", str(tmp_path)]) == NO_AGENT


def test_the_list_has_added_names_exports_and_the_names_of_the_mesh_file(tmp_path, capsys):
    async def listed():
        async with running_agent(tmp_path) as agent:
            agent.host.directory.put("pod", Entry(UNIVERSE[7], "db-0", "pod", "shop", exports={"db": False}))
            await agent.host.directory.add(Entry(UNIVERSE[8], "alias", "custom"))
            names = {"db.example.com": ("db.shop.svc",), "nas": ("fd20::9",), "wiki": ("gone",)}
            agent.services["DnsService"].set_signed(SignedDns(names=names))
            return await agent.ask(NAMES, added=True)

    agent = SampleAgent()
    agent.names = returning(asyncio.run(listed()))
    assert run(tmp_path, agent, "dns", "list") == 0
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[1:]] == [
        "alias 10.32.0.8 one",
        "db.example.com 10.32.0.7 mesh file",
        "db.shop.svc 10.32.0.7 one",
        "nas fd20::9 mesh file",
        "wiki - mesh file gone has no address",
    ]
