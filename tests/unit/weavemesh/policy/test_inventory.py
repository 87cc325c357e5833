"""The agent lists what policies can select on each host, with that host's local policies."""

import msgspec

from tests.unit.weavemesh.directory_host import FAR, LIAR, OTHER, Host
from weavemesh.base.request import Nothing
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.preview.requests import INVENTORY, Member
from weavemesh.policy.preview.service import InventoryService

LOCAL = b'[{"policies": {"db": {"for": "app=db", "in": "none"}}}]'


async def test_a_host_speaks_only_for_its_own_addresses(tmp_path):
    host = Host(tmp_path)

    async def scenario(directory, _):
        host.say(OTHER, Entry(FAR, "db", "container", labels={"app": "db"}), policies=LOCAL)
        host.say(LIAR, Entry(FAR, "db", "container", labels={"app": "web"}))
        answer = await InventoryService(directory).answers()[INVENTORY](Nothing())
        listed = {one.peer: one for one in msgspec.json.decode(answer.body, type=INVENTORY.answer).hosts}
        assert listed[OTHER].members == (Member(int(FAR), "db", "container", labels={"app": "db"}),)
        assert listed[OTHER].policies == LOCAL.decode()
        assert (listed[LIAR].members, listed[LIAR].policies) == ((), None)

    await host.run(scenario)
