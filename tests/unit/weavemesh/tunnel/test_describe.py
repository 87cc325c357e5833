"""Every action and every failure has a description."""

import errno
from ipaddress import IPv4Interface, IPv4Network

import pytest

from tests.unit.weavemesh.tunnel.overlay_sample import public_key
from weavemesh.base.errors import UserError
from weavemesh.base.types import PrivateKey
from weavemesh.linux.codes import ROUTE_FAILED
from weavemesh.linux.failures import problem_of
from weavemesh.linux.netlink.sockets import KernelError
from weavemesh.linux.wireguard.device import SetPeer
from weavemesh.tunnel import apply, diff
from weavemesh.tunnel.describe import describe
from weavemesh.tunnel.state import Route

ROUTE = Route(IPv4Network("10.33.0.0/16"), "device", None)
KEY = public_key(2).text()
SENTENCES: dict[str, diff.Action] = {
    "creating the tunnel device wm0": diff.CreateDevice("wm0"),
    "setting the tunnel device's key": diff.ConfigureDevice(PrivateKey(bytes(32)), None),
    "setting the tunnel device's UDP port to 6783": diff.ConfigureDevice(None, 6783),
    "setting the tunnel device's MTU to 1280": diff.SetMtu(1280),
    "bringing the tunnel device up": diff.BringUp(),
    "adding the address 10.32.0.1/32 to the tunnel device": diff.AddAddress(IPv4Interface("10.32.0.1")),
    "removing the address 10.32.0.1/32 from the tunnel device": diff.RemoveAddress(IPv4Interface("10.32.0.1")),
    f"setting up the tunnel to {KEY}": SetPeer(public_key(2), False, None, None, ()),
    "removing 1 allowed IPs": diff.DiscardAllowedIps((IPv4Network("10.33.0.0/16"),)),
    f"removing the tunnel to {KEY}": diff.RemovePeer(public_key(2)),
    "adding the route to 10.33.0.0/16": diff.AddRoute(ROUTE),
    "changing the route to 10.33.0.0/16": diff.ReplaceRoute(ROUTE),
    "removing the route to 10.33.0.0/16": diff.RemoveRoute(ROUTE),
}


@pytest.mark.parametrize("sentence", SENTENCES)
def test_every_action_has_a_description(sentence):
    assert describe(SENTENCES[sentence]) == sentence


@pytest.mark.parametrize(
    ("error", "reason", "remedy"),
    [
        (KernelError(errno.EEXIST, "File exists"), "another program has a route", "remove that route"),
        (KernelError(errno.EINVAL, "Nexthop has invalid gateway"), "Nexthop has invalid gateway", "dmesg"),
        (UserError("it is wrong", remedy="do it right"), "it is wrong", "do it right"),
        (OSError(), "OSError", "dmesg"),
    ],
)
def test_every_failure_has_a_reason_and_a_remedy(error, reason, remedy):
    problem = problem_of(ROUTE_FAILED, "adding a route", error)
    assert reason in problem.sentence and remedy in problem.remedy


def test_a_long_list_of_failures_is_shortened():
    problems = [ROUTE_FAILED("it failed", remedy="wait")] * (apply.PROBLEMS_MAX + 3)
    *shown, rest = apply._bounded(problems)
    assert shown == problems[:-3] and "3 more" in rest.sentence
