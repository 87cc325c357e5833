"""The services that decide about access, wired by the agent's own code, on a host without a kernel or a network."""

import asyncio
import errno
import os
from contextlib import asynccontextmanager, nullcontext
from ipaddress import IPv6Network, ip_network
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.toolkit.waiting import let_tasks_run
from tests.unit.weavemesh import sample_host
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.agent.agent import build_services
from weavemesh.base.private_file import unwritable
from weavemesh.base.service import Service
from weavemesh.base.types import HOST_IDENT
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.control.transport.guests import Guests

ULA = IPv6Network("fd57::/96")
_IN_MESH = {"host": 1, "pod": 2, "laptop": 3, "phone": 4, "exposed": 9, "far": 200}
ADDRESSES = {name: (UNIVERSE[index], ULA[int(UNIVERSE[index])]) for name, index in _IN_MESH.items()} | {
    "lan": ("192.168.1.7", "fd01::7"),
    "public-lan": ("203.0.113.7", "2001:db8:1::7"),
    "internet": ("198.51.100.7", "2001:db8:2::7"),
}
_RUNNING = "Guard", "PolicySources", "Enforcer", "PodService", "AdminService", "InvitationService", "DeviceService"


def returning(value=None):
    return lambda *_, **__: asyncio.sleep(0, value)


async def forever(*_, **__):
    await asyncio.Event().wait()


class Tunnels(Service):
    """Stands for the services of the mesh itself in the order of the start."""


class Agent:
    def __init__(self, patch):
        self.patch, self.guests = patch, Guests()
        self.kernel = FakeKernel()
        """The host's own networks."""
        self.kernel.add_route("eth0", "192.168.1.0/24")
        self.kernel.add_address("eth9", "203.0.113.1/24")
        self.kernel.add_route("eth9", "2001:db8:1::/64")
        self.tables = {}
        """The nftables tables that the kernel would have, by their name without the prefix."""
        self.rejected = set()
        """The names of the tables that the kernel refuses."""
        self.devices = ()
        """The WireGuard peers of the devices' interface."""
        self.had_devices = False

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

    def _stand_ins(self):
        async def apply_table(guard, table):
            # The delay exposes callers that do not wait for the kernel.
            await let_tasks_run()
            if (name := guard._name.removeprefix("weavemesh-")) in self.rejected:
                raise OSError(errno.EINVAL, "refused")
            self.tables[name] = table
            return table

        async def apply_devices(desired=None):
            self.devices = getattr(desired, "peers", ())
            self.had_devices |= bool(self.devices)
            return SimpleNamespace(problems=())

        idle = SimpleNamespace(run=forever, changed=forever, close=list, begin=returning(), check_host=list)
        device_kernel = SimpleNamespace(apply=apply_devices, close=returning(), observe=returning())
        return {
            "access.devices.service.udp_port_is_taken": lambda _: False,
            "access.devices.tunnel.choose": returning(),
            "access.devices.tunnel.Kernel": lambda *_, **__: device_kernel,
            "access.devices.tunnel.DeviceTunnel._remove_interface": lambda _: apply_devices(),
            "mesh.dependencies.find": returning({}),
            "access.routes.router.GATEWAY_WAIT_S": 0,
            "containers.multicast.service.MulticastService.wait_applied": returning(),
            "containers.pods.service.exposed_address": SimpleNamespace(expose=id, hide=id),
            "containers.pods.service.FILTER_DEADLINE_S": 60,
            "containers.pods.service.Ipv6Presence": lambda *_, **__: idle,
            "containers.pods.service.PodRecovery": lambda *_, **__: idle,
            "containers.pods.wiring.PodWiring.repair": returning(),
            "linux.firewalls.other_firewalls.OtherFilters.run": forever,
            "linux.netlink.conntrack.delete": lambda _: 0,
            "linux.netlink.host_monitor.HostWatch.open": lambda *_, **__: idle,
            "linux.nftables.kernel_features.missing": tuple,
            "linux.nftables.live_sets.LiveSets.apply_table": lambda _, table, __, apply: apply(table),
            "linux.nftables.ruleset.watch": lambda *_: nullcontext(),
            "linux.nftables.table_guard.NftTableGuard._apply": apply_table,
            "mesh.guard.boot_check.has_table": lambda: "guard" in self.tables,
            "policy.domains.service.DomainService.wait_applied": returning(),
            "policy.enforce.denials.Denials.run": forever,
            "policy.enforce.enforcer.APPLY_S": 60,
            "policy.enforce.enforcer.MESH_FILE_S": 0,
            "policy.enforce.kernel_table.is_present": lambda: "policy" in self.tables,
        }


@asynccontextmanager
async def running_agent(path, *, tables=(), **config):
    """Run an agent with the state directory `path`. `tables` are those that an earlier agent has left in the kernel."""
    with pytest.MonkeyPatch.context() as patch:
        agent, pool, secret = Agent(patch), open_pool(Disk(), ipv6_range=ULA), path / "secret"
        agent.tables.update(tables)
        patch.setattr(os, "fsync", id)
        for name, stand_in in agent._stand_ins().items():
            patch.setattr(f"weavemesh.{name}", stand_in)
        if not secret.exists():
            ClusterSecret.generate().write(secret)
        patch.setattr(sample_host, "AcceptedSecrets", lambda _: AcceptedSecrets.load(secret, force=False))
        with sample_host.lone_host(path, pool=pool, kernel=agent.kernel) as host:
            agent.host = host = replace(host, config=replace(host.config, secret_file=secret, **config))
            host.peers.own_address = ADDRESSES["host"][0]
            host.peers.set_ranges({host.identity.name: (ip_network("10.32.0.0/25"),)})
            tunnels = SimpleNamespace(settle=returning(), kernel=SimpleNamespace(bridges=returning(())))
            services, *_ = build_services(
                Mock(host=host, services=[Tunnels()], tunnels=tunnels, guests=agent.guests, transit=Service()),
                on_ready=id,
            )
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
