"""`docker run --network weavemesh` with the real dockerd, and restarts of agents, containers and dockerd."""

import json

import pytest

from tests.toolkit.agent import kill_agent, start_mesh, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.small_kernel import leave_out

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HELLO = "hello from the pod"


@pytest.fixture
def dockers(pair):
    """Docker and an agent on two hosts. On `other`, the agent started first."""
    one, other = pair
    with dockerd(one) as first:
        start_mesh(one, other)
        with dockerd(other) as second:
            for docker in (first, second):
                docker.wait_for_network()
            yield first, second


def pods(machine):
    """Names of the containers in `weavemesh ps`."""
    return [pod["pod"] for pod in json.loads(machine.weavemesh("ps", "--json").stdout)]


def test_containers_reach_each_other_and_the_outside(dockers):
    here, there = dockers
    here.start("web", "-p", "8080:80", "--cap-add", "NET_ADMIN", "--label", "tier=front")
    there.start("far", "--ip", "10.32.1.7")
    assert there.address("far") == "10.32.1.7"
    web = here.endpoint("web")
    for address in (web["IPAddress"], web["GlobalIPv6Address"]):
        assert there.answers("far", address)
        for machine in (here.machine, there.machine):
            machine.run("ping", "-c1", "-W10", address)
    assert here.answers("web", "10.32.1.7")
    assert here.answers("web", "192.0.2.2"), "the outside"
    wait_until(lambda: pods(here.machine) == ["web"], what="the container's name")
    wait_until(lambda: "tier=front" in there.machine.weavemesh("ps", "--all", "web").stdout, what="its labels")

    here("exec", "-d", "web", "httpd", "-p", "80", "-h", "/www")
    fetch = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc 192.0.2.1 8080"
    wait_until(lambda: HELLO in there.machine.run("sh", "-c", fetch, check=False).stdout, what="the published port")
    here.start("neighbour")
    here.start("guest", network="bridge")
    for name in ("web", "neighbour", "guest"):
        assert HELLO in here("exec", name, "sh", "-c", fetch).stdout, name
    near = here.machine.add_pod("near")
    for place in (here.machine, near, there.machine.add_pod("pod")):
        assert HELLO in place.run("sh", "-c", fetch).stdout, place.name
    near.cni("DEL")

    here("exec", "web", "ip", "address", "add", "10.32.0.99/32", "dev", "eth0")
    forged = here("exec", "web", "ping", "-c1", "-W2", "-I", "10.32.0.99", "10.32.0.1", check=False)
    assert forged.returncode != 0, "a container has sent from an address of another one"

    here("restart", "-t0", "web")
    assert here.address("web") == web["IPAddress"]
    here("network", "connect", "weavemesh", "guest")
    assert here.answers("guest", web["IPAddress"]) and here.answers("guest", "10.32.1.7")
    here("network", "disconnect", "weavemesh", "guest")
    assert here("exec", "guest", "ping", "-c1", "-W2", "10.32.1.7", check=False).returncode != 0
    here("rm", "-f", "web", "guest", "neighbour")
    assert pods(here.machine) == []
    wait_until_well(here.machine)


@pytest.mark.long
def test_containers_and_the_network_survive_restarts(dockers):
    here, there = dockers
    host = here.machine
    here.start("web")
    there.start("far", "--restart", "always")
    kill_agent(host)
    assert there.answers("far", here.address("web"))
    host.weavemesh("up")
    here("rm", "-f", "web")
    wait_until(lambda: pods(host) == [], what="the address of a container that is older than the agent")
    here.start("web")
    assert there.answers("far", here.address("web"))

    there.stop_daemon()
    with dockerd(there.machine) as again:
        wait_until(lambda: again.endpoint("far")["IPAddress"], what="the container that dockerd starts again")
        assert again.answers("far", here.address("web"))
        assert again.networks().count("weavemesh") == 1

    host.weavemesh("down")
    assert "weavemesh" not in here.networks()
    assert here("run", "--rm", IMAGE, "ip", "address").returncode == 0
    host.weavemesh("up")
    wait_until(lambda: here.answers("web", "10.32.0.1"), what="the container's place in the network")


@pytest.mark.long
def test_network_policies_select_containers_by_their_labels(dockers):
    here, there = dockers
    here.machine.apply_policy("policies: {db: {for: app=db, in: [{from: app=web}], out: none}}")
    here.start("db", "--label", "app=db")
    there.start("web", "--label", "app=web")
    there.start("guest")
    db = here.endpoint("db")
    for address in (db["IPAddress"], db["GlobalIPv6Address"]):
        wait_until(lambda address=address: there.answers("web", address), what="the labels")
        assert there("exec", "guest", "ping", "-c1", "-W2", address, check=False).returncode != 0
    assert here("exec", "db", "ping", "-c1", "-W2", there.address("web"), check=False).returncode != 0
    here("restart", "-t0", "db")
    wait_until(lambda: there.answers("web", db["IPAddress"]), what="the labels after a restart")
    assert there("exec", "guest", "ping", "-c1", "-W2", db["IPAddress"], check=False).returncode != 0


@pytest.mark.long
def test_containers_work_on_a_kernel_without_fib(pair, tmp_path):
    one, _ = pair
    leave_out(one, tmp_path, "fib")
    with dockerd(one) as docker:
        one.weavemesh("up")
        docker.wait_for_network()
        docker.start("web")
        pod = one.add_pod("pod")
        assert docker.answers("web", str(pod.ipv4)) and docker.answers("web", str(pod.ipv6))
