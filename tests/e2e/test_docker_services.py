"""Service names and aliases across hosts: their order, their health, and how replicas share the load."""

import json
from collections import Counter
from ipaddress import ip_address

import pytest

from tests.toolkit.agent import resolve, share_secret, start_mesh
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.resolvers import build_clients, build_go_client

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

DNS = ("--dns=169.254.1.1", "--dns-search=mesh.internal", "--dns-option=ndots:2")


def service(project, name):
    """The options that Compose uses."""
    return f"--label=com.docker.compose.project={project}", f"--network-alias={name}"


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wm-clients")
    return folder, build_clients(folder)


@pytest.fixture(scope="module")
def dockers(module_lab, clients):
    """The project `shop` has three replicas of `api`, and two clients. `blog` has an `api`, too."""
    hosts = module_lab.lan("one", "other")
    share_secret(*hosts)
    with dockerd(hosts[0]) as one, dockerd(hosts[1]) as other:
        start_mesh(one.machine, other.machine)
        one.start("client", clients[1], *DNS, *service("shop", "web"))
        one.start("client4", clients[1], *DNS, *service("shop", "web"), "--sysctl=net.ipv6.conf.all.disable_ipv6=1")
        for docker, name in ((one, "shop-api-1"), (other, "shop-api-1"), (other, "shop-api-2")):
            docker.start(name, *service("shop", "api"))
        other.start("blog-api-1", *service("blog", "api"), "--network-alias=db")
        wait_until(lambda: len(resolve(one.machine, "api")) == 4, what="all replicas")
        yield one, other


@pytest.fixture(scope="module")
def replicas(dockers):
    one, other = dockers
    return [one.address("shop-api-1"), other.address("shop-api-1"), other.address("shop-api-2")]


def ipv4(output):
    return {address for address in output.split() if ":" not in address}


def finds(docker, name, *addresses):
    def is_found():
        return ipv4(docker("exec", "client", "/clients/musl", name).stdout) == set(addresses)

    wait_until(is_found, what=f"{name} at {addresses}")


def test_the_own_project_comes_before_added_names_and_other_projects(dockers, replicas):
    one, other = dockers
    finds(one, "api", *replicas)
    finds(one, "api.other", *replicas[1:])
    finds(one, "blog-api", other.address("blog-api-1"))
    other.machine.weavemesh("dns", "add", "api", "192.0.2.9")
    wait_until(lambda: resolve(one.machine, "api") == ["192.0.2.9"], what="the added name")
    finds(one, "api", *replicas)
    other.machine.weavemesh("dns", "remove", "api")
    assert other.address("blog-api-1") in one.machine.weavemesh("why", "client", "blog-api").stdout


def test_the_first_query_of_a_container_gets_its_own_project(dockers, replicas, clients):
    one, _ = dockers
    run = ("run", "--rm", "--network=weavemesh", clients[1], *DNS, *service("shop", "job"), IMAGE)
    assert ipv4(one(*run, "/clients/glibc", "api").stdout) == set(replicas)


def test_another_project_never_replaces_what_docker_finds(dockers):
    one, other = dockers
    finds(one, "db", other.address("blog-api-1"))
    one("network", "create", "private")
    one("network", "connect", "private", "client")
    for network in ("private", "weavemesh"):
        one.start("local-db", "--network-alias=db", network=network)
        finds(one, "db", one.endpoint("local-db", network=network)["IPAddress"])
        one("rm", "-f", "local-db")
    one("network", "disconnect", "private", "client")


def test_a_name_of_the_project_leads_to_no_stranger_on_the_same_host(dockers):
    one, other = dockers
    one.start("queue", *service("blog", "queue"))
    finds(one, "queue", one.address("queue"))
    one("network", "create", "back")
    one("network", "connect", "back", "client")
    one.start("own-queue", *service("shop", "queue"), network="back")
    one("network", "disconnect", "weavemesh", "queue")
    one("network", "connect", "weavemesh", "queue", "--alias=mq")
    other.start("queue")
    one("rename", "queue", "blog-queue")
    finds(one, "queue", one.endpoint("own-queue", network="back")["IPAddress"])
    one("rm", "-f", "own-queue")
    other("create", "--name=stopped", "--network=weavemesh", *service("shop", "mq"), IMAGE, "sh")
    finds(one, "mq")
    assert one("exec", "client", "/clients/glibc", "mq").stdout == ""
    other("rm", "-f", "stopped", "queue")
    finds(one, "mq", one.address("blog-queue"))
    one("rm", "-f", "blog-queue")
    one("network", "disconnect", "back", "client")


def test_a_replica_leaves_while_it_is_paused_or_stopping_but_not_when_it_reloads(dockers):
    one, other = dockers
    for name in ("pool1", "pool2"):
        other.start(name, *service("shop", "pool"), "--stop-signal=QUIT")
    first, second = other.address("pool1"), other.address("pool2")
    other("kill", "--signal=HUP", "pool1")
    other("pause", "pool2")
    finds(one, "pool", first)
    other("unpause", "pool2")
    finds(one, "pool", first, second)
    # Process 1 ignores the signal, like a server that takes long to finish its requests.
    other("kill", "--signal=QUIT", "pool2")
    finds(one, "pool", first)
    finds(one, other.id("pool2")[:12], second)
    other("rm", "-f", "pool1", "pool2")


def test_names_follow_health_also_after_a_restart_of_the_agent(dockers):
    one, other = dockers
    check = ("--health-cmd=cat /tmp/well", "--health-interval=1s", "--health-retries=1")
    one.start("worker1", *service("shop", "worker"), *check)
    other.start("worker2", *service("shop", "worker"), *check)
    first, second = one.address("worker1"), other.address("worker2")
    finds(one, "worker", first, second)
    other("exec", "worker2", "sh", "-c", ": >/tmp/well")
    finds(one, "worker", second)
    finds(one, "worker1", first)
    one.machine.weavemesh("stop")
    one("exec", "worker1", "sh", "-c", ": >/tmp/well")
    one.machine.weavemesh("up")
    finds(one, "worker", first, second)
    other("exec", "worker2", "busybox", "rm", "/tmp/well")
    finds(one, "worker", first)
    one("rm", "-f", "worker1")
    finds(one, "worker", second)
    other("rm", "-f", "worker2")


@pytest.mark.parametrize("resolver", ["musl", "glibc", "go"])
def test_replicas_share_the_load(dockers, clients, resolver):
    """With even chances, a count below these bounds has a probability of less than one in a million."""
    one, _ = dockers
    if resolver == "go":
        build_go_client(clients[0])
    for client, name, count, lookups, least in (
        ("client", "api", 3, 300, 60),
        ("client4", "api", 3, 300, 60),
        ("client", "shop-api-1", 2, 60, 10),
    ):
        script = f"for _ in $(busybox seq {lookups}); do set -- $(/clients/{resolver} {name}); echo $1; done"
        firsts = one("exec", client, "sh", "-c", script, timeout_s=600).stdout.split()
        chosen = Counter(ip_address(first).packed[-4:] for first in firsts)
        assert len(chosen) == count and min(chosen.values()) >= least, (client, name, chosen)


def test_a_query_for_ipv6_alone_gets_a_replica(dockers):
    one, _ = dockers
    one("exec", "client", "ping", "-6", "-c1", "-W30", "api")


def test_the_mesh_interface_has_no_link_local_address(dockers):
    one, _ = dockers
    links = json.loads(one.namespace("shop-api-1").run("ip", "-j", "address").stdout)
    endpoint = one.endpoint("shop-api-1")
    held = [{address["local"] for address in link["addr_info"]} for link in links]
    assert {endpoint["IPAddress"], endpoint["GlobalIPv6Address"]} in held
