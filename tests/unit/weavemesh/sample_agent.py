"""The services that decide about access, wired by the agent's own code, on a host with a fake kernel."""

import asyncio
import errno
import os
from contextlib import asynccontextmanager
from ipaddress import IPv6Network, ip_network
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh import sample_host
from tests.unit.weavemesh.fake_kernel import FakeKernel, short_name
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.agent.agent import build_services
from weavemesh.base.private_file import unwritable
from weavemesh.base.service import Service
from weavemesh.base.types import HOST_IDENT
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.nftables.rules import Table
from weavemesh.mesh.control.transport.guests import Guests

ULA = IPv6Network("fd57::/96")
_IN_MESH = {"host": 1, "pod": 2, "laptop": 3, "phone": 4, "exposed": 9, "far": 200}
ADDRESSES = {name: (UNIVERSE[index], ULA[int(UNIVERSE[index])]) for name, index in _IN_MESH.items()} | {
    "lan": ("192.168.1.7", "fd01::7"),
    "public-lan": ("203.0.113.7", "2001:db8:1::7"),
    "internet": ("198.51.100.7", "2001:db8:2::7"),
}
_RUNNING = "Guard", "PolicySources", "Enforcer", "PodService", "AdminService", "InvitationService", "DeviceService"
_TIME_LIMITS = {
    # A slow machine must not exceed these.
    "containers.pods.service.FILTER_DEADLINE_S": 60,
    "policy.enforce.enforcer.APPLY_S": 60,
    # These wait for other hosts, and there are none.
    "access.routes.router.GATEWAY_WAIT_S": 0,
    "policy.enforce.enforcer.MESH_FILE_S": 0,
}


def returning(value=None):
    return lambda *_, **__: asyncio.sleep(0, value)


async def forever(*_, **__):
    await asyncio.Event().wait()


class Tunnels(Service):
    """Stands for the services of the mesh itself in the order of the start."""


class FakeDeviceInterface:
    def __init__(self):
        self.is_open = self.had_peers = False
        self.applied_peers = ()

    async def apply(self, desired):
        self.is_open, self.applied_peers = True, desired.peers
        self.had_peers |= bool(desired.peers)
        return ()

    async def remove(self):
        self.is_open, self.applied_peers = False, ()

    peers, follow, close = returning(()), forever, returning()


class Agent:
    def __init__(self, patch):
        self.patch, self.guests = patch, Guests()
        self.kernel, self.device_interface = FakeKernel(), FakeDeviceInterface()
        self.kernel.add_route("eth0", "192.168.1.0/24")
        self.kernel.add_address("eth9", "203.0.113.1/24")
        self.kernel.add_route("eth9", "2001:db8:1::/64")

    @property
    def tables(self):
        """The kernel's nftables tables, by their `short_name`. Of two that replace each other, the newer one counts."""
        return {short_name(name): table for name, table in self.kernel.tables.items()}

    @property
    def devices(self):
        """The WireGuard peers of the devices' interface."""
        return self.device_interface.applied_peers

    async def ask(self, request, **fields):
        (answer,) = (service.answers()[request] for service in self.services.values() if request in service.answers())
        return await answer(request.content(**fields))

    async def add_pod(self, **labels):
        """Add the container at the address `pod`, as the CNI plugin does before it creates the interface."""
        addresses = self.services["PodService"].addresses
        await addresses.allocate("net/pod/eth0", ADDRESSES["pod"], deadline_s=60)
        addresses.publish("net/pod/eth0", "pod", labels)
        await addresses.ready("net/pod/eth0")

    def assert_verdicts(self, rows):
        assert_verdicts(rows, *self.tables.values(), addresses=ADDRESSES)

    def fill_disk(self):
        error = unwritable(self.host.folder.path, OSError(errno.ENOSPC, "full"))
        self.patch.setattr("weavemesh.base.state_directory.write_file", Mock(side_effect=error))


@asynccontextmanager
async def running_agent(path, *, tables=(), **config):
    """Run an agent with the state directory `path`. `tables` names those that an earlier agent has left behind."""
    with pytest.MonkeyPatch.context() as patch:
        agent, pool, secret = Agent(patch), open_pool(Disk(), ipv6_range=ULA), path / "secret"
        agent.kernel.tables = {PREFIX + name: Table(PREFIX + name) for name in tables}
        patch.setattr(os, "fsync", id)
        # This function reads the machine's resolv.conf and its processes.
        patch.setattr("weavemesh.mesh.dependencies.find", returning({}))
        for name, limit_s in _TIME_LIMITS.items():
            patch.setattr(f"weavemesh.{name}", limit_s)
        if not secret.exists():
            ClusterSecret.generate().write(secret)
        patch.setattr(sample_host, "AcceptedSecrets", lambda _: AcceptedSecrets.load(secret, force=False))
        with sample_host.lone_host(path, pool=pool, kernel=agent.kernel) as host:
            agent.host = host = replace(host, config=replace(host.config, secret_file=secret, **config))
            host.peers.own_address = ADDRESSES["host"][0]
            host.peers.set_ranges({host.identity.name: (ip_network("10.32.0.0/25"),)})
            mesh = Mock(host=host, services=[Tunnels()], tunnels=Mock(settle=returning()), transit=Service())
            mesh.guests, mesh.device_interface = agent.guests, agent.device_interface
            services, *_ = build_services(mesh, on_ready=id)
            agent.services = {type(service).__name__: service for service in services}
            async with asyncio.timeout(60), running(pool), asyncio.TaskGroup() as group:
                await pool.allocate(HOST_IDENT, host.peers.own_address, deadline_s=60)
                await agent.services["LostFiles"].open()
                tasks = [group.create_task(agent.services[name].run()) for name in _RUNNING]
                agent.start = lambda service: tasks.append(group.create_task(service.run()))
                await agent.services["PodService"].update_filter()
                yield agent
                for task in tasks:
                    task.cancel()
