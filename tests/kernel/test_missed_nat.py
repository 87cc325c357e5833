"""Flows that began while a table with NAT rules was missing are translated when it is back."""

import asyncio
import socket
from functools import partial
from ipaddress import IPv4Address, ip_address, ip_network

import pytest

from tests.toolkit.waiting import until
from weavemesh.containers.dns import redirect
from weavemesh.containers.pods import service_nat
from weavemesh.containers.pods.model import PodAddress
from weavemesh.containers.pods.packet_filter import PodFilter
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables.table_guard import NftTableGuard

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]

MESH = ip_network("10.32.0.0/12"), ip_network("fd57::a20:0/108")
OWN, EXPOSED, FAR_POD, SERVICE = "10.32.0.1", "10.32.0.9", "10.40.0.1", "10.96.0.1"
FIREWALL = f"""
flush ruleset
table ip wm-other {{
  chain services {{
    type nat hook output priority -100
    ip daddr {SERVICE} dnat to {FAR_POD}
    udp dport 53 dnat to 192.0.2.2
  }}
}}
table inet wm-firewall {{ chain input {{ type filter hook input priority 0; ct state invalid drop; }}; }}
"""
PODS = PodFilter(mesh=MESH, interface="wm0", control_port=6783, exposed=PodAddress(IPv4Address(EXPOSED), None))
POD_RULES = PODS.table(), PODS.missed_nat
SERVICE_RULES = service_nat.table(MESH, (), tunnel="wm0"), partial(service_nat.missed_nat, MESH)
DNS_RULES = redirect.table({IPv4Address(OWN): 653}, tunnel="wm0"), partial(redirect.missed_nat, [IPv4Address(OWN)])


@pytest.fixture(scope="module")
def router(module_lab):
    """It has an interface to a LAN and one to the mesh."""
    host, lan, peer = map(module_lab.machine, ("host", "lan", "peer"))
    module_lab.wire(host, "eth0", lan, "eth0")
    module_lab.wire(host, "wm0", peer, "wm0")
    for address, device in (("192.0.2.1/24", "eth0"), (f"{OWN}/12", "wm0")):
        host.ip("address", "add", address, "dev", device)
    for address, device in (("2001:db8::1/64", "eth0"), ("fd57::a20:1/108", "wm0")):
        host.ip("address", "add", address, "dev", device, "nodad")
    host.ip("route", "add", SERVICE, "dev", "eth0")
    return host


def sender(source, target, port):
    opened = socket.socket(socket.AF_INET6 if ":" in source else socket.AF_INET, socket.SOCK_DGRAM)
    opened.bind((source, 0))
    opened.sendto(b"", (target, port))
    return opened


def tracked(target, port):
    """The server of each connection to this target, and whether its source is translated."""
    found = conntrack.connections(lambda one: (ip_address(one.target), one.target_port) == (ip_address(target), port))
    return [(str(ip_address(connection.server)), connection.has_source_nat) for connection in found]


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
@pytest.mark.parametrize(
    ("rules", "source", "target", "translated"),
    [
        pytest.param(POD_RULES, OWN, "192.0.2.2", ("192.0.2.2", True), id="masquerade"),
        pytest.param(POD_RULES, "fd57::a20:1", "2001:db8::2", ("2001:db8::2", True), id="masquerade-ipv6"),
        pytest.param(POD_RULES, "192.0.2.1", FAR_POD, (FAR_POD, True), id="expose"),
        pytest.param(SERVICE_RULES, "192.0.2.1", SERVICE, (FAR_POD, True), id="service"),
        pytest.param(DNS_RULES, OWN, OWN, (OWN, False), id="dns"),
    ],
)
def test_flow_that_began_without_the_table_is_translated(router, rules, source, target, translated, is_running):
    table, missed_nat = rules
    port = 53 if rules is DNS_RULES else 5000

    async def main():
        conntrack.delete(lambda _: True)
        guard = NftTableGuard(claims.OwnTable(table.name, "", takes_over=False), kernel=HostKernel())
        async with asyncio.TaskGroup() as group, asyncio.timeout(30):
            running = group.create_task(guard.run())
            guard.declare(table, is_stale=missed_nat)
            if is_running:
                await guard.wait_applied()
                await until(lambda: not guard._was_missing)
            # These block the event loop, so the guard does not act between them.
            router.run("nft", "-f", "-", stdin=FIREWALL)
            with sender(source, target, port) as flow, sender("192.0.2.1", "192.0.2.2", 7):
                assert tracked(target, port) not in ([], [translated])
                await until(lambda: not tracked(target, port))
                flow.sendto(b"", (target, port))
                assert tracked(target, port) == [translated]
            assert tracked("192.0.2.2", 7), "the host's own flows stay"
            running.cancel()

    router.call_async(main)
