"""A plain host that trusts no admin key starts no containers while the mesh file has policies."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.policy.enforce.enforcer import NotEnforced

POLICIES = ConfigSummary(admin_key="key", revision=2, is_empty=False, has_policies=True, file_has_policies=True)


@pytest.mark.parametrize(
    ("changes", "is_node", "is_required"),
    [
        ({}, False, True),
        ({"has_policies": False}, True, True),
        ({"file_has_policies": False}, False, False),
        ({"admin_key": None}, False, False),
        # Release 0.7 lacks the field.
        ({"file_has_policies": None}, False, True),
        ({"file_has_policies": None}, True, False),
        ({"file_has_policies": None, "is_empty": True}, False, False),
        ({"file_has_policies": None, "has_policies": False}, False, False),
    ],
)
def test_only_policies_of_the_mesh_file_require_the_key(changes, is_node, is_required):
    assert replace(POLICIES, **changes).requires_key(is_node=is_node) == is_required


@pytest.mark.parametrize("end", ["policies removed", "host removed", "host expelled"])
async def test_the_refusal_outlasts_a_partition_and_ends_with_its_cause(tmp_path, end):
    async with running_agent(tmp_path) as agent:
        host, admin = agent.host, agent.services["AdminService"]
        view, summary = Mock(reachable=True), Mock(config=POLICIES, ring=None, node=None)
        agent.patch.setattr("weavemesh.access.admin.service.summary_of", lambda _: summary)
        agent.patch.setattr(admin, "_host", replace(host, mesh=Mock(own=host.mesh.own, core=Mock(peer=lambda _: view))))

        async def is_refused():
            admin._on_peer_changed(sample.B)
            admin._hold_containers()
            try:
                await agent.services["Enforcer"].wait_for_pod("net/pod/eth0")
            except NotEnforced:
                return True
            return False

        assert await is_refused()
        agent.patch.setattr(type(host.peers), "ranges", {sample.B: ()})
        view.reachable, summary.config = False, None
        assert await is_refused()
        if end == "policies removed":
            summary.config = replace(POLICIES, file_has_policies=False)
        elif end == "host removed":
            agent.patch.setattr(type(host.pool.allocator), "gone", lambda _: (sample.B,))
        else:
            view.is_member = False
        assert not await is_refused()
