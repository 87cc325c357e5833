"""A remedy that needs several commands, or another host, ends its problem if it is run as printed."""

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import follow_remedy, run_remedy, wait_for_remedy

pytestmark = [pytest.mark.root, pytest.mark.long]


def ring(machine):
    return machine.status()["ipam"]["ring_id"]


def test_a_host_of_another_mesh_joins_this_one(pair):
    one, other = pair
    for machine in pair:
        machine.weavemesh("up")
        machine.add_pod("pod1")
    other.weavemesh("connect", "192.0.2.1")
    follow_remedy(other, "other-mesh", choose="reset", HOST="192.0.2.1")
    assert ring(other) == ring(one)
    wait_until_well(*pair)


def test_a_host_of_a_mesh_with_another_range_joins_this_one(pair):
    one, other = pair
    one.weavemesh("up", "--ipalloc-range=10.64.0.0/12")
    other.weavemesh("up")
    other.weavemesh("connect", "192.0.2.1")
    run_remedy(other, wait_for_remedy(other, "reset", code="other-mesh"), HOST="192.0.2.1 --wait=0")
    follow_remedy(other, "other-range")
    assert ring(other) == ring(one)
    wait_until_well(*pair)


def test_a_host_whose_first_start_has_failed_still_joins(pair):
    one, other = pair
    one.weavemesh("up")
    other.ip("link", "add", "wm0", "type", "bridge")
    stored = run_remedy(other, other.weavemesh("up", "192.0.2.1", check=False), NAME="wm1")
    started = run_remedy(other, stored.stdout, HOST="192.0.2.1")
    assert ring(other) == ring(one)
    assert "after a reboot" in started.stderr and "--enable" not in started.stderr, "it needs systemd"


def test_an_invitation_still_works_after_a_failed_start(lab):
    one, other = lab.lan("one", "other")
    one.weavemesh("up", "--init")
    line = one.weavemesh("invite").stdout.split()[1:]
    other.ip("link", "add", "wm0", "type", "bridge")
    assert "from the next `weavemesh up`" in run_remedy(other, other.weavemesh(*line, check=False), NAME="wm1").stdout
    other.weavemesh(*line)
    assert ring(other) == ring(one)


def test_initial_hosts_agree_on_their_count(pair):
    one, other = pair
    one.weavemesh("up", "--initial-peers=2", "--wait=0")
    other.weavemesh("up", "--initial-peers=3", "192.0.2.1", "--wait=0")
    follow_remedy(other, "initial-peers-differ", COUNT=2)
    wait_until_well(*pair)


def test_a_device_reaches_the_internet_again(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("device", "add", "laptop", "--internet", "--endpoint=192.0.2.1")
    one.weavemesh("set", "--no-masquerade")
    one.restart_agent()
    follow_remedy(one, "device-blocked")
    wait_until_well(one)


def test_a_gateway_gets_the_route_and_a_shadowed_route_is_removed(lab, pair):
    one, other = pair
    lab.wire(other, "lan=172.20.0.1/24", lab.machine("printer"), "eth0=172.20.0.2/24")
    one.weavemesh("up", "--init")
    other.weavemesh("up", "192.0.2.1", "--admin", one.weavemesh("admin", "show").stdout.strip())
    one.weavemesh("route", "add", "172.20.0.0/25", "--via=other")
    follow_remedy(one, "no-gateway", on=other)
    wait_until(lambda: one.answers("172.20.0.2", seconds=1), what="the printer")

    one.write_file("/run/mesh.yaml", "routes: {172.20.0.0/24: [other]}")
    one.weavemesh("apply", "/run/mesh.yaml")
    for machine in pair:
        follow_remedy(machine, "route-shadowed")
    wait_until_well(*pair)
    assert one.answers("172.20.0.2")
