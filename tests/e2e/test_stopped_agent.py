"""One host's agent is stopped and its pods go on. The others tell that from a host that is down."""

import time

import pytest

from tests.toolkit.agent import bring_up, codes_of, peer_of, resolve, start_mesh, wait_until_well, without_ids
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, listed, send, wait_until_served
from tests.toolkit.remedies import run_remedy
from weavemesh.mesh.connectivity.liveness.stopped_agents import DOWN_AFTER_S

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

GROUP = "239.1.1.1"


def test_names_and_tunnel_outlast_the_agent_but_not_the_host(trio):
    one, two, three = trio
    for machine in trio:
        machine.run("sh", "-c", "ip link add docker0 up type bridge && ip address add 172.17.0.1/16 dev docker0")
    near, _ = bring_up(one, two)
    three.weavemesh("up", "192.0.2.1")
    web = two.add_pod("web")
    wait_until_well(*trio)
    wait_until(lambda: resolve(near, "web"), what="the name")
    assert one.status()["router"]["own_endpoints"] == ["192.0.2.1:6783"]

    two.weavemesh("stop")
    wait_until(lambda: peer_of(one, two)["agent_is_stopped"], what="the stop to be noticed")
    time.sleep(DOWN_AFTER_S + 1)
    assert resolve(near, "web") == [str(web.ipv4)]
    assert "packets are lost" not in one.weavemesh("why", "two").stdout
    key = peer_of(one, one)["public_key"]
    refusal = one.weavemesh("rotate-key", check=False)
    assert refusal.returncode == 1 and "tunnel to two," in without_ids(refusal.stderr)
    assert peer_of(one, one)["public_key"] == key
    assert near.answers(str(web.ipv4))
    assert "no tunnel to two " in run_remedy(three, refusal).stdout

    one.restart_agent()
    wait_until(lambda: peer_of(one, two)["agent_is_stopped"], what="the next agent to find the tunnel")
    assert resolve(near, "web") == [str(web.ipv4)]
    two.weavemesh("up", "192.0.2.1")
    wait_until_well(*trio)

    two.ip("link", "set", "eth0", "down")
    wait_until(lambda: not resolve(near, "web"), what="the end of the name")
    wait_until(lambda: "two is down or cut off" in without_ids(str(one.status()["problems"])), what="the diagnosis")
    assert codes_of(one) == ["peer-unreachable"]
    assert "no tunnel to two " in one.weavemesh("rotate-key").stdout


def test_its_multicast_does_not_reach_the_successor_of_a_member(pair):
    one, two = pair
    start_mesh(one, two)
    one.apply_policy("policies: {sender: {for: app=sender, out: [{to: role=allowed}]}}")
    sender, _ = one.add_container("sender")
    first, second = (two.add_container(name, {"role": "allowed"})[0] for name in ("first", "second"))
    stranger, _ = two.add_container("stranger")
    with Member(first, GROUP) as leaves, Member(second, GROUP) as stays, Member(two.add_pod("denied"), GROUP):
        wait_until(lambda: len(listed(one).get(GROUP, ())) == 3, what="the members")
        wait_until_served(sender, leaves, stays)
        one.weavemesh("stop")
        leaves.leave()
        wait_until(lambda: "first" not in listed(two)[GROUP], what="the leave")
        two.restart_agent("192.0.2.1")
        with Member(stranger, GROUP) as joins:
            wait_until_served(second, joins)
            datagram = send(sender, GROUP)
            wait_until_served(sender, stays)
            assert datagram in stays.received() and datagram not in joins.received()
