"""A pod keeps its interface only if all its rules were applied."""

from ipaddress import IPv4Address
from unittest.mock import AsyncMock, Mock

import pytest

from tests.unit.weavemesh.fake_kernel import FakeKernel
from weavemesh.containers.pods import wiring
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress, host_ifname
from weavemesh.policy.enforce.enforcer import NotEnforced

SPEC = AttachmentSpec("net/pod/eth0", netns_fd=-1, ifname="eth0", mtu=1420)


@pytest.mark.parametrize("way", ["attach", "attach_host_end"])
async def test_the_interface_is_removed_if_a_last_step_fails(monkeypatch, way):
    monkeypatch.setattr(wiring, way, Mock())
    monkeypatch.setattr(wiring, "detach", detach := Mock())
    pods = wiring.PodWiring(FakeKernel())
    pods.last_steps += [AsyncMock(), AsyncMock(side_effect=NotEnforced("the kernel refuses", remedy="try again"))]
    with pytest.raises(NotEnforced):
        await getattr(pods, way)(SPEC, PodAddress(IPv4Address("10.32.0.2"), None))
    await pods.close()
    detach.assert_called_once_with(host_ifname(SPEC.ident))
