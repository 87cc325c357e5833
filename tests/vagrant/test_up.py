"""The commands of deploy/vagrant/README.md, with the real Vagrant, libvirt and emulated machines.

The tests share the machines, and run in the order of this file.
"""

import json
import re
import tempfile
from pathlib import Path

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.pages import blocks
from tests.vagrant.workstation import COMMAND_S, start_workstation

pytestmark = [pytest.mark.root, pytest.mark.timeout(2 * COMMAND_S)]

HOSTS = ("h1", "h2", "h3")
NAT = "198.51.100.2"
SETTLE_S = 900
WELL = ("all is well", "2 of 2 other hosts have a live tunnel", "WireGuard, kernel")


def section(heading):
    (block,) = blocks("deploy/vagrant/README.md", heading)
    return block.text


class Demo:
    """The machines of the Vagrantfile."""

    def __init__(self, workstation):
        self.workstation = workstation
        self.printed_at_start = ""

    def type(self, commands):
        """Run commands in the user's shell. pytest shows their output with a failure, or with -rP."""
        printed = self.workstation(section("Without KVM") + commands)
        print(commands, printed, sep="\n")  # noqa: T201
        return printed

    def on(self, host, command):
        return self.type(f"vagrant ssh {host} --no-tty -c '{command}'")

    def status(self, host):
        return json.loads(self.on(host, "sudo weavemesh status --json || true"))

    def wait_until_well(self, host):
        def is_well():
            shown = self.on(host, "sudo weavemesh status || true")
            return all(words in shown for words in WELL)

        wait_until(is_well, what=f"{host} to be well", seconds=SETTLE_S)

    def pod_address(self, host):
        return self.on(host, "sudo ip -n pod1 -4 -brief address show eth0").split()[2].partition("/")[0]

    def ping(self, host, *addresses):
        """Raises LabError unless the host's pod gets a reply from each address."""
        self.on(
            host, " && ".join(f"sudo ip netns exec pod1 ping -n -c1 -w{SETTLE_S} {address}" for address in addresses)
        )


@pytest.fixture(scope="module")
def directory():
    """Not pytest's, which QEMU's user cannot enter, and which would keep the disks after the run."""
    with tempfile.TemporaryDirectory(prefix="wm") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def demo(directory, module_lab):
    demo = Demo(start_workstation(module_lab, directory))
    printed = demo.type(f"cd ../..\n{section('Start')}")
    # `vagrant ssh` gives the last command a terminal, so its output may have colours.
    demo.printed_at_start = re.sub(r"\x1b\[[\d;]*m", "", printed)
    return demo


def test_the_start_shows_no_problem_and_no_warning(demo):
    assert re.findall(r"Verdict: ([\w ]+)", demo.printed_at_start) == ["all is well"] * (len(HOSTS) + 1)
    assert all(words in demo.printed_at_start.rpartition("Verdict: ")[2] for words in WELL)
    assert "containernetworking-plugins" not in demo.printed_at_start


def test_all_hosts_are_well_on_kernel_wireguard(demo):
    for host in HOSTS:
        demo.wait_until_well(host)


def test_each_pod_pings_each_other_pod(demo):
    addresses = {host: demo.pod_address(host) for host in HOSTS}
    assert len(set(addresses.values())) == len(HOSTS)
    for host in HOSTS:
        demo.ping(host, *(addresses[other] for other in HOSTS if other != host))


def test_the_only_path_to_h2_is_through_the_nat(demo):
    (h2,) = (peer for peer in demo.status("h1")["peers"] if peer["nickname"] == "h2")
    assert h2["endpoint"].startswith(f"{NAT}:")
    addresses = [
        line.split()[2].partition("/")[0] for line in demo.on("h2", "ip -4 -brief address | grep ^eth").splitlines()
    ]
    assert len(addresses) == 2
    for address in addresses:
        assert " 0 received" in demo.on("h1", f"ping -n -c2 -W3 {address} || true")


def test_the_commands_to_try_work(demo):
    printed = demo.type(section("Try it"))
    assert "bytes from" in printed
    assert "4 packets captured" in printed


def test_provisioning_again_keeps_the_pod(demo):
    address = demo.pod_address("h2")
    demo.type("vagrant provision nat h2 --provision-with network,pod")
    assert demo.on("nat", "sudo nft list ruleset").count("masquerade") == 1
    demo.ping("h1", address)


def test_the_pod_behind_the_nat_is_back_after_a_reboot(demo):
    demo.type("vagrant reload h2")
    demo.wait_until_well("h2")
    demo.ping("h2", demo.pod_address("h1"))


def test_removing_leaves_no_machine_and_no_network(demo):
    demo.type(section("Remove it"))
    assert demo.type("virsh list --all --name; virsh net-list --all --name").split() == []
