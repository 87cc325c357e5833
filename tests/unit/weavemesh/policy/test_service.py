"""What an agent answers when somebody asks about network policies."""

import asyncio
from ipaddress import IPv4Address

import msgspec
import pytest

from tests.unit.weavemesh.directory_host import FAR, OTHER, Host
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing
from weavemesh.directory.model import Entry
from weavemesh.policy.requests import ConnectionRequest, PolicySummary
from weavemesh.policy.service import PolicyService
from weavemesh.policy.sources import Source

DB, HERE = IPv4Address("10.32.0.9"), IPv4Address("10.32.0.1")
CLOSED = {"policies": {"closed": {"for": "app=db", "in": "none", "out": "none"}}}


def asked(tmp_path, check, *, kind="container", **options):
    """Ask a host with the container `db` and a policy for it. Another host, `far`, has the container `web`."""
    host = Host(tmp_path)

    async def scenario(directory, pool):
        directory.put("db", Entry(DB, "db", kind, labels={"app": "db"}))
        directory.put("host", Entry(HERE, "host1", "host"))
        host.say(OTHER, Entry(FAR, "web", kind, labels={"app": "web"}))
        host.documents.members = {OTHER: "far"}
        service = PolicyService(host.parts(directory, pool, **options))
        if kind == "pod":
            service.sources.is_node = True
            await service.sources.set_cluster(Source((msgspec.json.encode(CLOSED),)))
        else:
            service.sources.apply([CLOSED])
        await check(service)

    asyncio.run(host.run(scenario))


async def judged(service, client, server):
    return await service.judge(ConnectionRequest(client=client, server=server, protocol="tcp", port=80))


def test_the_host_of_each_end_knows_its_policies(tmp_path):
    async def check(service):
        found = await judged(service, "web", "db")
        assert (found.egress.allowed, found.ingress.allowed, found.in_mesh) == (None, False, True)
        assert found.egress.remedy == "run the same command on bbbbbbbbbbbbbbbb(far)"
        assert found.ingress.policies == ("closed",)
        with pytest.raises(UserError, match="nothing in the mesh is called"):
            await judged(service, "web", "unknown")

    asked(tmp_path, check)


def test_all_nodes_of_kubernetes_have_the_same_policies(tmp_path):
    async def check(service):
        assert (await judged(service, str(FAR), str(DB))).egress.allowed
        to_service = await judged(service, str(FAR), "10.96.0.1")
        assert to_service.egress.remedy == "if this is the address of a Service, ask about one of its pods instead"
        denied = (await judged(service, str(DB), "10.96.0.1")).egress
        assert denied.remedy.startswith("add an egress rule for the network 10.96.0.1/32 ")
        assert denied.remedy.endswith("; if this is the address of a Service, ask about one of its pods instead")

    asked(tmp_path, check, kind="pod")


def test_a_host_can_always_connect_to_its_own_pods(tmp_path):
    async def check(service):
        found = await judged(service, str(HERE), "db")
        assert found.egress.allowed and found.ingress.allowed
        assert not (await judged(service, "db", str(HERE))).egress.allowed

    asked(tmp_path, check)


def test_addresses_outside_the_mesh_can_be_asked_about(tmp_path):
    async def check(service):
        found = await judged(service, "db", "198.51.100.7")
        assert (found.egress.allowed, found.ingress.allowed, found.in_mesh) == (False, True, False)
        assert found.egress.sentence.endswith("no rule allows it, but with `--policy observe` nothing is dropped")

    asked(tmp_path, check, policy="observe")


def test_policies_are_listed_with_what_they_select(tmp_path):
    async def check(service):
        assert await service.policies(Nothing()) == (
            PolicySummary(name="closed", source="local", selects="app=db", pods=1),
        )

    asked(tmp_path, check)
