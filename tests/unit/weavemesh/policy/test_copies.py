"""What is left of `--policy-from`: stored copies apply until they are deleted, and without them nothing new starts."""

import asyncio
import errno
import json
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.directory_host import Host
from tests.unit.weavemesh.sample_agent import running_agent
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.access.admin.mesh_file import MeshFiles
from weavemesh.access.invitations.requests import INVITE
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.state_directory import write_file
from weavemesh.base.types import DEVICE_IDENT
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.policy import requests
from weavemesh.policy.copies import EXPORT_FILE
from weavemesh.policy.enforce.enforcer import NotEnforced


def closing(name, app=None):
    return {"policies": {name: {"for": f"app={app or name}", "in": "none"}}}


def store(path, **sources):
    """Write the state file as 0.7.0 does."""
    saved = {
        "sources": {name: {"objects": objects} for name, objects in sources.items()},
        "hosts": {name: name[0] * 16 for name in sources if name != "local"},
    }
    write_file(path, state_files.POLICIES, json.dumps(saved).encode())


async def listed(agent):
    return {summary.name: summary.source for summary in await agent.ask(requests.POLICIES)}


async def problems(agent):
    reported = await agent.services["PolicySources"].problems()
    return {problem.subject: problem for problem in reported if problem.code == "policy-from-removed"}


async def test_copies_apply_beside_local_policies_of_the_same_name_and_are_not_published(tmp_path):
    store(tmp_path, local=[closing("db", "own")], boss=[closing("db")], chief=[closing("db", "web")], idle=[])
    async with running_agent(tmp_path, policy_from=("boss", "chief", "idle")) as agent:
        assert await listed(agent) == {"db": "local", "boss/db": "local", "chief/db": "local"}
        await agent.add_pod(app="db")
        assert (await agent.services["PolicyService"].status())["policy"].pods == 1
        (problem,) = (await problems(agent)).values()
        assert problem.remedy.endswith("run `weavemesh policy delete boss/db chief/db`")
        agent.patch.setattr(agent.host.directory, "publish_policies", (published := []).append)
        await agent.ask(requests.DELETE, names=("db",))
        assert published == [b""]
        assert (await listed(agent)).keys() == {"boss/db", "chief/db"}


async def test_copies_outlast_the_option_until_they_are_deleted(tmp_path):
    store(tmp_path, boss=[closing("db"), closing("web")])
    async with running_agent(tmp_path, policy_from=("boss",)) as agent:
        assert "--unset policy-from" in (await problems(agent))["copies"].remedy
    async with running_agent(tmp_path) as agent:
        assert "--unset" not in (await problems(agent))["copies"].remedy
        with pytest.raises(UserError, match="no policy 'boss/typo'"):
            await agent.ask(requests.DELETE, names=("boss/db", "boss/typo"))
        await agent.ask(requests.DELETE, names=("boss/db",))
    async with running_agent(tmp_path) as agent:
        assert (await listed(agent)).keys() == {"boss/web"}
        await agent.ask(requests.DELETE, names=("boss/web",))
        assert not await problems(agent) and not (tmp_path / EXPORT_FILE).exists()
    async with running_agent(tmp_path) as agent:
        assert not await listed(agent) and not await problems(agent)


async def test_copies_that_an_earlier_release_no_longer_enforced_do_not_return(tmp_path):
    store(tmp_path, former=[closing("web")])
    async with running_agent(tmp_path) as agent:
        assert not await listed(agent) and not await problems(agent)


@pytest.mark.parametrize(
    "stored",
    [{}, {"boss": [], "chief": []}, {"boss": [closing("web")]}, {"local": [closing("web")]}],
    ids=["never found", "empty", "one of two", "only local"],
)
async def test_the_option_without_copies_refuses_new_containers_and_devices(tmp_path, stored):
    store(tmp_path, **stored)
    async with running_agent(tmp_path, policy_from=("boss", "chief")) as agent:
        problem = (await problems(agent))["option"]
        assert problem.sentence.endswith("chief") and "`weavemesh set --unset policy-from`" in problem.remedy
        with pytest.raises(NotEnforced, match="--policy-from"):
            await agent.add_pod(app="db")
        with pytest.raises(NotEnforced, match="--policy-from"):
            agent.services["DeviceService"]._check_addition("laptop")
        # A device that exists already is admitted again.
        await agent.services["Enforcer"].wait_for_pod(f"{DEVICE_IDENT}laptop")


async def test_deleting_the_last_copy_under_the_option_refuses_new_containers(tmp_path):
    store(tmp_path, boss=[closing("db")])
    async with running_agent(tmp_path, policy_from=("boss",)) as agent:
        await agent.ask(requests.DELETE, names=("boss/db",))
        with pytest.raises(NotEnforced):
            await agent.add_pod(app="db")


async def test_an_unreadable_copy_closes_everything_and_can_be_deleted(tmp_path):
    store(tmp_path, boss=[closing("db"), {"policies": {"web": {"for": "any", "in": [{"from": "host:*"}]}}}])
    async with running_agent(tmp_path, policy_from=("boss",)) as agent:
        _, substitute = agent.services["PolicySources"].policies.policies
        assert (substitute.name, substitute.ingress, substitute.egress) == ("boss/unreadable-policy", (), ())
        await agent.ask(requests.DELETE, names=(substitute.name,))
        assert (await listed(agent)).keys() == {"boss/db"}


@pytest.mark.parametrize("loss", ["damaged", "removed"])
async def test_lost_copies_close_all_containers(tmp_path, loss):
    if loss == "damaged":
        (tmp_path / "policies").write_bytes(b"damaged")
        (tmp_path / "policies").chmod(0o600)
    tables = ["policy"] if loss == "removed" else []
    anchor = TrustAnchor(AdminKey.generate().public, 0)
    async with running_agent(tmp_path, policy_from=("boss",), admin=anchor, tables=tables) as agent:
        assert (await listed(agent)).keys() == {"policies-were-lost"}
        assert (await problems(agent)).keys() == {"option"}


async def test_copies_apply_on_a_full_disk(tmp_path, monkeypatch):
    store(tmp_path, boss=[closing("db")])
    error = unwritable(tmp_path, OSError(errno.ENOSPC, "full"))
    monkeypatch.setattr("weavemesh.policy.copies.write_private", Mock(side_effect=error))
    async with running_agent(tmp_path, policy_from=("boss",)) as agent:
        agent.fill_disk()
        await agent.services["PolicySources"].open()
        assert (await listed(agent)).keys() == {"boss/db"}
        assert error.problem in await agent.services["PolicySources"].problems()


async def test_the_exported_copies_are_a_mesh_file(tmp_path):
    kubernetes_form = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "web"},
        "spec": {"podSelector": {"matchLabels": {"version": "089"}}},
    }
    store(tmp_path, boss=[closing("db"), kubernetes_form], chief=[closing("db")])
    async with running_agent(tmp_path, policy_from=("boss", "chief")) as agent:
        await agent.services["PolicySources"].open()
    (files := MeshFiles()).add((tmp_path / EXPORT_FILE).read_text(), name=EXPORT_FILE)
    assert files.documents == [closing("db"), kubernetes_form]


async def test_an_invitation_warns_that_the_new_host_does_not_get_the_copies(tmp_path):
    store(tmp_path, boss=[closing("db")])
    async with running_agent(tmp_path, policy_from=("boss",)) as agent:
        invited = await agent.ask(INVITE, uses=1, expires_s=3600, endpoint="192.0.2.1")
    assert not invited.options and any("its containers may be open" in note for note in invited.notes)


def test_a_node_with_the_option_starts_its_pods(tmp_path):
    host = Host(tmp_path)

    async def scenario(directory, pool):
        directory.is_node = True
        sources = PolicyParts(host, directory, pool, policy_from=("boss",)).sources
        (problem,) = await sources.problems()
        assert sources.missing_copies() is None and "DaemonSet" in problem.remedy

    asyncio.run(host.run(scenario))
