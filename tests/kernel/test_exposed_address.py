"""A host answers at its exposed IPv4 and IPv6 address until it is hidden."""

from ipaddress import IPv4Address, IPv6Address

import pytest

from weavemesh.containers.pods import exposed_address
from weavemesh.containers.pods.model import PodAddress
from weavemesh.linux.host_kernel import HostKernel

pytestmark = pytest.mark.root

ADDRESS = PodAddress(IPv4Address("10.32.0.9"), IPv6Address("fd57::a20:9"))


def answers(machine):
    return [machine.answers(str(address), seconds=1) for address in ADDRESS.all()]


def test_a_second_expose_or_hide_does_nothing(machine):
    assert answers(machine) == [False, False]
    for _ in range(2):
        machine.call(lambda: exposed_address.expose(HostKernel(), ADDRESS))
        assert answers(machine) == [True, True]
    for _ in range(2):
        machine.call(lambda: exposed_address.hide(HostKernel(), ADDRESS))
        assert answers(machine) == [False, False]


def test_a_host_without_ipv6_is_exposed_with_ipv4(machine):
    machine.run("sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")
    machine.call(lambda: exposed_address.expose(HostKernel(), ADDRESS))
    assert answers(machine)[0]
    machine.call(lambda: exposed_address.hide(HostKernel(), ADDRESS))
