"""Containers keep their addresses while containers and agents restart and the state is lost."""

import json

import pytest

from tests.toolkit.agent import bring_up, pings, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import run_remedy, wait_for_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

FIRST, SECOND = "10.32.1.1", "10.32.2.1"


def attach(machine, word, *options):
    """Attach a container; return its IPv4 address."""
    return machine.weavemesh("attach", word, *options).stdout.split()[0]


def assert_reached(pod, address, far):
    """The address answers its own host, another host and a pod there, and can send to that pod."""
    assert far.answers(address), f"{far.name} → {address}"
    assert pings(far.machine, address, seconds=10), f"{far.machine.name} → {address}"
    assert pings(pod.machine, address, seconds=10), f"{pod.machine.name} → {address}"
    answered = pod.run("ping", "-n", "-c1", "-W10", "-I", address, str(far.ipv4), check=False)
    assert answered.returncode == 0, f"{address} → {far.name}"


def test_each_interface_of_a_container_can_be_reached(pair):
    one, _ = pair
    pod, far = bring_up(*pair)
    container = one.add_netns("c")
    attach(one, "c", "--address", FIRST)
    attach(one, "c", "--address", SECOND, "--ifname", "mesh1")
    added = attach(one, "pod1")
    for place, address in ((container, FIRST), (container, SECOND), (pod, str(pod.ipv4)), (pod, added)):
        assert_reached(place, address, far)
    forged = container.run("ping", "-n", "-c1", "-W1", "-I", "mesh1", "-I", FIRST, str(far.ipv4), check=False)
    assert forged.returncode == 1, "the host takes from an interface only what has its address"
    one.weavemesh("detach", "c")
    assert_reached(container, SECOND, far)
    assert container.answers(str(far.ipv4)), "what has no source address yet has a way, too"

    # The containers survive `down` and `up`.
    told = one.weavemesh("down")
    assert "disconnected from the mesh until the next `weavemesh up`: c, demo/pod1, pod1" in told.stdout
    assert "follow its other routes, unencrypted" in told.stderr
    assert not container.answers(str(far.ipv4), seconds=1)
    one.weavemesh("up")
    for place, address in ((container, SECOND), (pod, str(pod.ipv4)), (pod, added)):
        assert_reached(place, address, far)
    assert pod.answers(str(far.ipv6)) and far.answers(str(pod.ipv6))

    # When a container ends, its address is free at once.
    for name in ("d", "e"):
        one.add_netns(name)
        assert attach(one, name, "--address", FIRST) == FIRST
        refused = one.weavemesh("attach", "pod1", "--ifname", "mesh7", "--address", FIRST, check=False)
        assert f"{FIRST} is in use by {name} on this host;" in refused.stderr
        assert f"{FIRST} belongs to {name} " in one.weavemesh("ipam", "lookup", FIRST).stdout
        one.ip("netns", "delete", name)


def test_after_the_state_was_lost_containers_are_found_again(pair):
    one, other = pair
    pod, far = bring_up(*pair)
    one.add_netns("c")
    attach(one, "c", "--address", FIRST)
    before = one.status()["agent"]["name"]
    one.weavemesh("stop")
    one.run("rm", "-r", "/var/lib/weavemesh")
    one.weavemesh("up", "192.0.2.2")
    listed = one.weavemesh("ps").stdout
    assert FIRST in listed and str(pod.ipv4) in listed
    problem = wait_for_remedy(one, f"`weavemesh rmpeer {before}`")
    assert one.add_pod("new").answers(str(pod.ipv4))
    run_remedy(one, problem)
    wait_until(lambda: "create the container again" in one.weavemesh("status", check=False).stdout, what="the remedy")
    pod.cni("DEL")
    pod.add()
    assert far.answers(str(pod.ipv4))
    one.weavemesh("detach", "c")
    again = attach(one, "c")
    wait_until_well(one)

    # The same in a mesh of one host, which creates a new address ring.
    other.weavemesh("reset")
    one.weavemesh("stop")
    one.run("rm", "-r", "/var/lib/weavemesh")
    one.weavemesh("up")
    wait_until_well(one)
    held = {address for entry in json.loads(one.weavemesh("ps", "--json").stdout) for address in entry["addresses"]}
    assert {again, str(pod.ipv4)} <= held
    assert str(one.add_pod("newer").ipv4) not in held


def published(machine):
    """What a host knows of containers called "web"."""
    return machine.weavemesh("ps", "--all", "web").stdout


def test_a_restarted_docker_container_is_attached_again(pair):
    one, _ = pair
    _, far = bring_up(*pair)
    with dockerd(one) as docker:
        docker("run", "-d", "--name", "web", "--network", "none", IMAGE, "sleep", "100000")
        assert attach(one, "web", "--address", FIRST, "--default-route", "--label", "tier=front") == FIRST
        assert far.answers(FIRST)
        wait_until(lambda: "tier=front" in published(far.machine), what="its label on the other host")
        docker("restart", "-t0", "web")
        wait_until(lambda: far.answers(FIRST, seconds=1), what="the container that Docker has restarted")
        assert "default via 169.254.1.1 dev mesh0" in docker("exec", "web", "ip", "route").stdout

        docker("stop", "-t0", "web")
        wait_until(lambda: FIRST not in published(far.machine), what="the end of its name on the other host")
        one.restart_agent()
        wait_until(lambda: "web" in one.weavemesh("ps").stdout, what="the name of the stopped container")
        one.weavemesh("stop")
        docker("start", "web")
        one.weavemesh("up")
        wait_until(lambda: far.answers(FIRST, seconds=1), what="the container that was started without an agent")
        wait_until(lambda: "tier=front" in published(far.machine), what="its label again")

        pid = docker("inspect", "-f", "{{.State.Pid}}", "web").stdout.strip()
        one.weavemesh("detach", pid)
        assert FIRST not in one.weavemesh("ps").stdout
        for word in ("0", docker.id("web")[:11]):
            assert one.weavemesh("attach", word, check=False).returncode == 1
        one.add_netns("web")
        for command in ("attach", "detach"):
            assert f"write {docker.id('web')[:12]} for" in one.weavemesh(command, "web", check=False).stderr
        assert "web" not in one.weavemesh("ps").stdout
        attach(one, pid, "--address", FIRST)
        docker("rm", "-f", "web")
        one.add_netns("next")
        assert attach(one, "next", "--address", FIRST) == FIRST
