"""Routes and neighbour entries of pods are restored after another program has removed them."""

import os
from ipaddress import IPv4Address, IPv6Address

import pytest

from weavemesh.containers.pods.model import AttachmentSpec, PodAddress, host_ifname
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.linux.host_kernel import HostKernel

IDENT = "weavemesh/one/eth0"
ADDRESS = PodAddress(IPv4Address("10.32.0.5"), IPv6Address("fd57::a20:5"))
MAC = "02:00:00:00:00:07"
NAME = host_ifname(IDENT)


@pytest.mark.parametrize("disabled", ["0", "1"])
def test_routes_and_neighbours_of_a_pod_are_restored(machine, disabled):
    machine.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    machine.ip("netns", "add", "pod")
    machine.run("ip", "netns", "exec", "pod", "sysctl", "-qw", f"net.ipv6.conf.default.disable_ipv6={disabled}")

    def shown():
        commands = (
            ("route", "show", "dev", NAME),
            ("-6", "route", "show", "dev", NAME),
            ("neigh", "show", "dev", NAME),
        )
        return [line for command in commands for line in sorted(machine.ip(*command).splitlines())]

    async def scenario():
        wiring = PodWiring(HostKernel())
        netns = os.open(f"/proc/{machine.init_pid}/root/run/netns/pod", os.O_RDONLY)
        try:
            await wiring.attach(AttachmentSpec(ident=IDENT, netns_fd=netns, ifname="eth0", mtu=1420, mac=MAC), ADDRESS)
        finally:
            os.close(netns)
        before = shown()
        assert any(MAC in line for line in before)
        assert any("fd57::a20:5" in line for line in before) == (disabled == "0")
        assert not await wiring.repair(lambda _: ADDRESS)
        for change in (
            f"ip link set {NAME} down",
            "ip route flush proto 87",
            f"ip neigh flush dev {NAME} nud permanent",
        ):
            machine.run("sh", "-c", change)
            assert await wiring.repair(lambda _: ADDRESS), change
            assert shown() == before, change
            assert not await wiring.repair(lambda _: ADDRESS)
        await wiring.close()

    machine.call_async(scenario)
