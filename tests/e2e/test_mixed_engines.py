"""Docker and Podman in one mesh: on different hosts, and side by side on one."""

import json

import pytest

from tests.toolkit.agent import resolve, share_secret, start_mesh, wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.engines import finds, ipv4, service
from tests.toolkit.lab import wait_until
from tests.toolkit.podman import podman_on
from tests.toolkit.resolvers import CLIENTS, build_clients

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HELLO = "hello from the pod"


@pytest.fixture(scope="module")
def engines(module_lab):
    """Docker and Podman on the host `one`, and Podman on `other`."""
    one, other = module_lab.lan("one", "other")
    share_secret(one, other)
    with dockerd(one) as docker, podman_on(one) as beside, podman_on(other) as far:
        start_mesh(one, other)
        docker.wait_for_network()
        yield docker, beside, far


def pods(machine):
    """Names of the containers in `weavemesh ps`."""
    return [pod["pod"] for pod in json.loads(machine.weavemesh("ps", "--json").stdout)]


def test_containers_reach_each_other_and_the_outside(engines):
    here, _, there = engines
    here.start("web", "-p", "8080:80", "--cap-add", "NET_ADMIN", "--label=tier=front", "--ip=10.32.2.7")
    there.start("far", "--ip", "10.32.1.7")
    assert (here.address("web"), there.address("far")) == ("10.32.2.7", "10.32.1.7")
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

    address = here.address("neighbour")
    here("restart", "-t0", "neighbour")
    assert here.address("neighbour") == address
    here("network", "connect", "weavemesh", "guest")
    assert here.answers("guest", web["IPAddress"]) and here.answers("guest", "10.32.1.7")
    here("network", "disconnect", "weavemesh", "guest")
    assert here("exec", "guest", "ping", "-c1", "-W2", "10.32.1.7", check=False).returncode != 0
    here("rm", "-f", "web", "guest", "neighbour")
    assert pods(here.machine) == []
    wait_until_well(here.machine)


def test_projects_and_policies_span_both_engines(engines, tmp_path):
    docker, beside, far = engines
    clients = build_clients(tmp_path)
    docker.machine.apply_policy("policies: {db: {for: app=db, in: [{from: app=web}]}}")
    docker.start("blog-db", *service("blog", "db"), "--label=app=db")
    far.start("shop-db", *service("shop", "db"))
    blog, shop = docker.address("blog-db"), far.address("shop-db")
    wait_until(lambda: set(resolve(docker.machine, "db")) == {blog, shop}, what="both databases")

    docker.start("shop-app", clients, *docker.dns, *service("shop", "app"))
    finds(docker, "db", shop, container="shop-app", select=ipv4)
    assert not docker.namespace("shop-app").reaches(blog, 81, seconds=0.5)
    for client in CLIENTS:
        # On a stalled host, a first lookup may find nothing. It must never find the other project.
        script = f"""
            until {client} db | busybox grep .; do :; done
            until {client} shop-db.other | busybox grep -qx {shop} && ping -c1 -W1 {blog} >&2; do :; done
        """
        done = beside.run("--rm", clients, *service("blog", "app"), "--label=app=web", beside.image, "sh", "-c", script)
        assert ipv4(done.stdout.split()) == {blog}

    far("stop", "shop-db")
    finds(docker, "db", container="shop-app")
    assert not beside.run("--rm", clients, *service("shop", "job"), beside.image, CLIENTS[0], "db").stdout
    wait_until_well(docker.machine, far.machine)
    docker("rm", "-f", "blog-db", "shop-app")
