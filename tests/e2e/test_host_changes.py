"""Other programs change the network of a host: the agent repairs it, and no packet leaves unencrypted meanwhile."""

import asyncio
from contextlib import ExitStack, contextmanager

import pytest

from deploy.demo.capture import Capture
from tests.toolkit.agent import bring_up, wait_until_well
from tests.toolkit.lab import BIN, LabError, running, wait_until
from tests.toolkit.pings import Pings
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

POD_LINK = "$(ls /sys/class/net | grep ^wmv)"
CHANGES = {
    "all IPv4 routes": "ip route flush table main; ip route add 192.0.2.0/24 dev eth0; "
    "ip route add default via 192.0.2.2",
    "all IPv6 routes": "ip -6 route flush table main",
    "neighbour entries of a pod": f"ip neigh flush dev {POD_LINK} nud permanent; "
    f"ip -6 neigh flush dev {POD_LINK} nud permanent",
    "a pod's interface": f"ip link set {POD_LINK} down",
    "the tunnel device, set down": "ip link set wm0 down",
    "the tunnel device, deleted": "ip link delete wm0",
    "the tunnel device, renamed": "ip link set wm0 down; ip link set wm0 name other0; ip link set other0 up",
    "its addresses": "ip address flush dev wm0",
    "wireguard-go": "pkill -9 -x wireguard-go || true",
    "forwarding of IPv4": "sysctl -qw net.ipv4.ip_forward=0",
    "forwarding of IPv6": "sysctl -qw net.ipv6.conf.all.forwarding=0",
    "forwarding of the tunnel device": "sysctl -qw net.ipv4.conf.wm0.forwarding=0",
    "IPv6": "sysctl -qw net.ipv6.conf.all.disable_ipv6=1",
}
REPAIRED_S = 25
"""Shorter than the interval of 30 s at which the agent checks everything without an event from the kernel."""


def test_changes_by_other_programs_are_repaired(pair, tmp_path):
    one, other = pair
    one.ip("route", "add", "default", "via", "192.0.2.2")
    mine, theirs = bring_up(one, other)
    with Capture(one, "eth0", tmp_path) as capture, pinging(one, mine, theirs) as flows:
        for what, command in CHANGES.items():
            one.run("sh", "-c", command)
            wait_for_answers(flows, after=what)
    verdict = capture.judge(port=6783, marker=b"in clear text")
    assert verdict.is_clean, verdict
    wait_until_well(one)


@pytest.mark.long
def test_the_agent_replaces_a_wireguard_process_that_has_ended(pair):
    """On Kubernetes, wireguard-go runs in a pod of its own, which may be deleted and created again."""
    if asyncio.run(kernel_has_wireguard()):
        pytest.skip("needs a kernel without WireGuard")
    one, other = pair
    hold = (str(BIN / "weavemesh"), "kubernetes", "wireguard")

    def held():
        return bool(one.processes("^wireguard-go --foreground"))

    with running(one.start(*hold)):
        wait_until(held, what="wireguard-go to be held")
        one.weavemesh("up", "--datapath", "held")
        other.weavemesh("up", "192.0.2.1")
        with pinging(one, one.add_pod("pod1"), other.add_pod("pod1")) as flows:
            one.run("pkill", "-x", "wireguard-go")
            wait_for_answers(flows, after="the end of what held wireguard-go")
            assert not held()
            with running(one.start(*hold)):
                wait_until(held, what="the next one to take over")
                wait_for_answers(flows, after="the next one took over")
                assert len(one.processes("^[^ ]*wireguard-go")) == 1
                # Repairs are slowed down if there are many, so these must not count.
                assert "changed the tunnel device" not in one.run("cat", "/run/weavemesh/agent.log").stdout
                assert "alias" in one.run("ip", "link", "show", "wm0").stdout


@contextmanager
def pinging(one, mine, theirs):
    """Pings between two pods, and from a host to the remote one, in IPv4 and IPv6."""
    with ExitStack() as stack:
        flows = [
            stack.enter_context(Pings(source, str(address), interval_s=0.05))
            for source, destination in ((mine, theirs), (theirs, mine), (one, theirs))
            for address in (destination.ipv4, destination.ipv6)
        ]
        wait_for_answers(flows, after="the start")
        yield flows


def wait_for_answers(flows, *, after):
    try:
        for flow in flows:
            flow.wait_for_more(5, seconds=REPAIRED_S)
    except LabError as error:
        pytest.fail(f"not repaired after: {after} ({error})")
