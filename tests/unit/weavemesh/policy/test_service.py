"""What an agent answers when somebody asks about network policies."""

import asyncio
from collections.abc import Awaitable, Callable
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.directory_host import FAR, OTHER, Host
from tests.unit.weavemesh.local_api import host_with
from tests.unit.weavemesh.sample_policy import SamplePolicies
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing
from weavemesh.control.address_pool import AddressPool
from weavemesh.directory.model import Entry, Kind
from weavemesh.directory.service import Directory
from weavemesh.policy.read import read
from weavemesh.policy.requests import ConnectionRequest, Judgement, PolicySummary
from weavemesh.policy.service import PolicyService

DB, HERE = IPv4Address("10.32.0.9"), IPv4Address("10.32.0.1")
CLOSED = read({"policies": {"closed": {"for": "app=db", "in": "none", "out": "none"}}})


class Closed(SamplePolicies):
    """One policy, which isolates app=db."""

    def __init__(self, directory: Directory, pool: AddressPool, *, is_node: bool) -> None:
        super().__init__(*CLOSED, is_node=is_node)
        self._directory, self._pool = directory, pool


def asked(tmp_path: Path, check: Callable[[PolicyService], Awaitable[None]], *, kind: Kind = "container") -> None:
    """Ask a host with the container `db` and a policy for it. Another host, `far`, has the container `web`."""
    host = Host(tmp_path)

    async def scenario(directory: Directory, pool: AddressPool) -> None:
        directory.put("db", Entry(DB, "db", kind, labels={"app": "db"}))
        directory.put("host", Entry(HERE, "host1", "host"))
        host.say(OTHER, Entry(FAR, "web", kind, labels={"app": "web"}))
        parts = host_with(
            directory=directory,
            pool=pool,
            peers=host.table,
            folder=host.state,
            mesh=SimpleNamespace(core=Mock(peers=tuple)),
            identity=SimpleNamespace(name=host.table.own_name),
            membership=SimpleNamespace(nicknames=lambda: {OTHER: "far"}),
        )
        service = PolicyService(parts)
        service.enforcer = Closed(directory, pool, is_node=kind == "pod")
        await check(service)

    asyncio.run(host.run(scenario))


async def judged(service: PolicyService, client: str, server: str) -> Judgement:
    return await service.judge(ConnectionRequest(client=client, server=server, protocol="tcp", port=80))


def test_the_host_of_each_end_knows_its_policies(tmp_path: Path) -> None:
    async def check(service: PolicyService) -> None:
        found = await judged(service, "web", "db")
        assert (found.egress.allowed, found.ingress.allowed, found.in_mesh) == (None, False, True)
        assert found.egress.remedy == "run the same command on bbbbbbbbbbbbbbbb(far)"
        assert found.ingress.policies == ("closed",)
        with pytest.raises(UserError, match="nothing in the mesh is called"):
            await judged(service, "web", "unknown")

    asked(tmp_path, check)


def test_all_nodes_of_kubernetes_have_the_same_policies(tmp_path: Path) -> None:
    async def check(service: PolicyService) -> None:
        assert (await judged(service, str(FAR), str(DB))).egress.allowed
        to_service = await judged(service, str(FAR), "10.96.0.1")
        assert to_service.egress.remedy == "if this is the address of a Service, ask about one of its pods instead"
        denied = (await judged(service, str(DB), "10.96.0.1")).egress
        assert denied.remedy.startswith("add an egress rule for the network 10.96.0.1/32 ")
        assert denied.remedy.endswith("; if this is the address of a Service, ask about one of its pods instead")

    asked(tmp_path, check, kind="pod")


def test_a_host_can_always_connect_to_its_own_pods(tmp_path: Path) -> None:
    async def check(service: PolicyService) -> None:
        found = await judged(service, str(HERE), "db")
        assert found.egress.allowed and found.ingress.allowed
        assert not (await judged(service, "db", str(HERE))).egress.allowed

    asked(tmp_path, check)


def test_addresses_outside_the_mesh_can_be_asked_about(tmp_path: Path) -> None:
    async def check(service: PolicyService) -> None:
        service.enforcer.is_enforced = False
        found = await judged(service, "db", "198.51.100.7")
        assert (found.egress.allowed, found.ingress.allowed, found.in_mesh) == (False, True, False)
        assert found.egress.sentence.endswith("no rule allows it, but with `--policy observe` nothing is dropped")

    asked(tmp_path, check)


def test_policies_are_listed_with_what_they_select(tmp_path: Path) -> None:
    async def check(service: PolicyService) -> None:
        assert await service.policies(Nothing()) == (
            PolicySummary(name="closed", source="local", selects="app=db", pods=1),
        )

    asked(tmp_path, check)
