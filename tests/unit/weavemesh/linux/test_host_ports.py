"""The mesh joins firewalld's zone `trusted` only behind a table that keeps the host's ports closed."""

import asyncio
from contextlib import asynccontextmanager
from ipaddress import ip_address, ip_network
from itertools import product

from tests.toolkit import nft_evaluator
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_agent import ADDRESSES
from weavemesh.linux import claims
from weavemesh.linux.firewalls.checks import Findings
from weavemesh.linux.firewalls.host_ports import HostPorts
from weavemesh.linux.firewalls.needed_packets import Packet, Traffic
from weavemesh.linux.firewalls.other_firewalls import OtherFilters

MESH = ip_network("10.32.0.0/24"), ip_network("fd57::a20:0/120")
OF_ZONE = {(4, "tcp"): (range(443, 444),), (6, "tcp"): (range(443, 444),), (4, "udp"): (range(7000, 7011),)}
PORTS = HostPorts(Traffic(interface="wm0", mesh=MESH, has_dns=True, host_ports=(22,)), OF_ZONE)


def test_the_mesh_reaches_only_ssh_the_agent_and_the_ports_of_the_default_zone():
    rows = """
        reject wmv1 pod       > - host        tcp/5432
        reject wm0  far       > - host        udp/443
        reject wm0  far       > - host        tcp/5432 untracked
        reject wmv1 fe80::2   > - fe80::1     tcp/5432
        reject wmv1 pod       > - lan         udp/53
        accept wmv1 pod       > - 169.254.1.1 udp/53
        accept wm0  far       > - host        tcp/53
        accept wm0  far       > - host        tcp/22
        accept wm0  far       > - host        tcp/443
        accept wm0  far       > - host        udp/6784
        accept wm0  far       > - 10.32.0.1   udp/7010
        reject wm0  far       > - fd57::a20:1 udp/7010
        accept wm0  far       > - host        tcp/5432 reply
        accept wmv1 fe80::2   > - fe80::1     icmpv6/135
        accept eth0 lan       > - lan         tcp/5432
    """
    nft_evaluator.assert_verdicts(rows, PORTS.table(), addresses=ADDRESSES)


def test_why_says_what_the_table_does():
    servers, protocols = ("10.32.0.1", "192.0.2.1", "fd57::a20:1"), {"tcp": 6, "udp": 17}
    for interface, server, name, port in product(("wm0", "eth0"), servers, protocols, (22, 53, 443, 7000, 7011)):
        verdict = nft_evaluator.verdict(nft_evaluator.Packet(interface, server, "-", server, name, port), PORTS.table())
        packet = Packet(ip_address(server), ip_address(server), (1, port), protocols[name], in_interface=interface)
        assert PORTS.rejects(packet) == (verdict == "reject"), packet


class Firewalld(FakeKernel):
    def __init__(self):
        super().__init__()
        self.is_reloading = False
        self.trusted_behind = []
        """For each time that the agent would have used the zone `trusted`, whether the kernel had the table."""

    def check_firewalls(self, traffic):
        if traffic.may_trust:
            self.trusted_behind.append(claims.HOST_PORTS.name in self.tables)
        is_limited = traffic.host_ports is not None and not self.is_reloading
        return Findings([], False, open_ports=OF_ZONE if is_limited else None, is_reloading=self.is_reloading)


@asynccontextmanager
async def running(kernel):
    filters = OtherFilters("wm0", kernel=kernel)

    async def check(host_ports):
        filters.declare(MESH, host=None, has_dns=True, host_ports=host_ports)
        await filters._reconciler.wait_attempted()
        await filters._table.wait_attempted()
        return await filters.problems()

    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(filters.run())
        yield check
        task.cancel()


async def test_the_table_comes_first_and_stays_during_a_reload():
    async with running(kernel := Firewalld()) as check:
        assert not await check((22,))
        kernel.is_reloading = True
        await check((22, 2222))
        assert kernel.trusted_behind == [True, True] and claims.HOST_PORTS.name in kernel.tables


async def test_the_mesh_is_not_trusted_if_the_kernel_refuses_the_table():
    kernel = Firewalld()
    kernel.rejected.add("host-ports")
    async with running(kernel) as check:
        assert await check((22,)) and not kernel.trusted_behind


async def test_a_node_gets_no_table():
    async with running(kernel := Firewalld()) as check:
        await check(None)
        assert kernel.trusted_behind == [False]
