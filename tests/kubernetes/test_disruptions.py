"""Pods stay connected while agents are updated or killed, and while the API server is down."""

import time
from functools import partial

import pytest

from tests.kubernetes.direct import made_directly
from tests.kubernetes.pod import start_pods, web
from tests.kubernetes.product import NAMESPACE
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pings import Pings, every_ping_answered

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

SANDBOXES = 10
DOWN_S = 60.0
"""How long the API server is down."""


@pytest.fixture(scope="module")
def web_pods(mesh):
    """A pod on each node. All of them have reached each other."""
    pods = start_pods(mesh.cluster, web("steady"))
    for one in pods:
        for other in pods:
            wait_until(partial(one.answers, other.address), what="a first answer")
    return pods


def no_loss(pods):
    """No ping from the pod on n1 to that on n2 is lost during the block."""
    return every_ping_answered(pods[0], pods[1].address)


def test_a_rolling_update_loses_no_packet(mesh, web_pods):
    before = {name: mesh.agent_pod(name) for name in mesh.cluster.nodes}
    with no_loss(web_pods):
        mesh.cluster.kubectl("-n", NAMESPACE, "rollout", "restart", "daemonset/weavemesh")
        mesh.wait_for_rollout()
        time.sleep(2)  # the last agent does some work after it is ready
    assert not set(before.values()) & {mesh.agent_pod(name) for name in mesh.cluster.nodes}


def test_a_killed_agent_loses_no_packet_and_starts_again(mesh, web_pods):
    with no_loss(web_pods):
        mesh.wait_for_restart("n2", mesh.kill_agent("n2"))
        time.sleep(2)
    wait_until(lambda: mesh.status("n2")["ok"], what="the node to be well")


def test_the_agent_replaces_a_deleted_wireguard_pod(mesh, web_pods):
    """The agent runs wireguard-go itself until the next pod does."""
    machine = mesh.cluster.nodes["n2"].machine

    def processes():
        return machine.processes("wireguard-go --foreground")

    before = wait_until(processes, what="the pod that runs wireguard-go")
    select = ("-l", "app.kubernetes.io/component=wireguard", "--field-selector=spec.nodeName=n2")
    with Pings(web_pods[0], web_pods[1].address) as pings:
        pings.wait_for_more()
        mesh.cluster.kubectl("-n", NAMESPACE, "delete", "pod", "--wait=false", *select)
        wait_until(lambda: processes() not in ([], before), what="the next pod")
        pings.wait_for_more()
    print(f"longest interruption: {pings.longest_gap_s():.2f} s")
    wait_until(lambda: mesh.status("n2")["ok"], what="the node to be well")


def test_everything_works_without_the_api_server(mesh, web_pods):
    """Pods stay connected, a killed agent starts again, and new pods get addresses."""
    control, node = mesh.cluster.control, mesh.cluster.nodes["n2"]
    with no_loss(web_pods):
        control.stop_api()
        stopped = time.monotonic()
        try:
            mesh.wait_for_restart("n2", mesh.kill_agent("n2"))
            with made_directly(node, SANDBOXES) as made:
                taken = {pod.address for pod in web_pods}
                addresses = {address for one in made for address in one.addresses[:1]}
                assert len(addresses) == SANDBOXES and not addresses & taken
                assert not [one for one in addresses if not web_pods[0].answers(one, seconds=5)]
            wait_until(lambda: time.monotonic() > stopped + DOWN_S, seconds=DOWN_S, what="the rest of the time")
        finally:
            control.start_api()
        mesh.wait()
        time.sleep(2)
