"""Service names and aliases across hosts, with each engine: their order, their health, and the replicas' load."""

import json
import re
from collections import Counter
from functools import partial
from ipaddress import ip_address

import pytest

from tests.toolkit import engines as lookups
from tests.toolkit.agent import resolve
from tests.toolkit.compose import compose_program
from tests.toolkit.engines import first_lookup, ipv4, mesh_with, service
from tests.toolkit.lab import running, wait_until
from tests.toolkit.resolvers import CLIENTS, build_clients, build_go_client

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

PROJECT = """
x-mesh: &mesh
  {{image: {image}, networks: [weavemesh], stop_signal: SIGKILL, volumes: ["{clients}:/clients:ro"], {dns}}}
networks: {{weavemesh: {{external: true}}}}
services:
  db: {{<<: *mesh, command: sleep 100000}}
  app: {{<<: *mesh, command: "sh -c '/clients/glibc db; /clients/musl db'"}}
"""
finds = partial(lookups.finds, select=ipv4)


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wm-clients")
    return folder, build_clients(folder)


@pytest.fixture(scope="module")
def engines(module_lab, engine, clients):
    """The project `shop` has three replicas of `api`, and two clients. `blog` has an `api`, too."""
    with mesh_with(engine, *module_lab.lan("one", "other")) as (one, other):
        one.start("client", clients[1], *one.dns, *service("shop", "web"))
        one.start("client4", clients[1], *one.dns, *service("shop", "web"), "--sysctl=net.ipv6.conf.all.disable_ipv6=1")
        for host, name in ((one, "shop-api-1"), (other, "shop-api-1"), (other, "shop-api-2")):
            host.start(name, *service("shop", "api"))
        other.start("blog-api-1", *service("blog", "api"), "--network-alias=db")
        wait_until(lambda: len(resolve(one.machine, "api")) == 4, what="all replicas")
        yield one, other


@pytest.fixture(scope="module")
def replicas(engines):
    one, other = engines
    return [one.address("shop-api-1"), other.address("shop-api-1"), other.address("shop-api-2")]


def test_the_own_project_comes_before_added_names_and_other_projects(engines, replicas):
    one, other = engines
    finds(one, "api", *replicas)
    finds(one, "api.other", *replicas[1:])
    finds(one, "blog-api", other.address("blog-api-1"))
    other.machine.weavemesh("dns", "add", "api", "192.0.2.9")
    wait_until(lambda: resolve(one.machine, "api") == ["192.0.2.9"], what="the added name")
    finds(one, "api", *replicas)
    other.machine.weavemesh("dns", "remove", "api")
    assert other.address("blog-api-1") in one.machine.weavemesh("why", "client", "blog-api").stdout


@pytest.mark.parametrize("client", CLIENTS)
def test_the_first_query_of_a_container_gets_its_own_project(engines, replicas, clients, client):
    for _ in range(3):
        assert ipv4(first_lookup(engines[0], client, "api", clients[1], *service("shop", "job"))) == set(replicas)


def test_each_compose_project_finds_its_own_db_or_none(engines, clients):
    one, _ = engines
    dns = "dns: 169.254.1.1, dns_search: mesh.internal, dns_opt: ['ndots:2']" if one.dns else ""
    one.machine.write_file("/run/compose.yaml", PROJECT.format(image=one.image, clients=clients[0], dns=dns))
    with one.api() as api:

        def compose(project, *words):
            command = str(compose_program()), "--file=/run/compose.yaml", f"--project-name={project}", *words
            return one.machine.run(*command, env={"DOCKER_HOST": f"unix://{api}"}, timeout_s=300).stdout

        def found_by(project):
            printed = compose(project, "up", "--no-log-prefix", "--force-recreate", "app")
            return re.findall(r"\b10\.[\d.]+", printed)

        def start_db(project):
            compose(project, "up", "--detach", "db")
            return wait_until(lambda: resolve(one.machine, f"{project}-db"), what="the database")

        try:
            wiki, forum = start_db("wiki"), start_db("forum")
            assert (found_by("wiki"), found_by("forum")) == (wiki * 2, forum * 2)
            compose("wiki", "stop", "db")
            assert found_by("wiki") == []
            assert start_db("wiki") * 2 == found_by("wiki")
        finally:
            for project in ("wiki", "forum"):
                compose(project, "down")


def test_a_service_that_stops_is_not_replaced_by_another_projects_for_a_moment(engines):
    one, other = engines
    other.start("shop-db-1", *service("shop", "db"))
    finds(one, "db", other.address("shop-db-1"))
    loop = "until [ -e /tmp/end ]; do /clients/musl db; done >/tmp/seen"
    one("exec", "--detach", "client", "sh", "-c", loop)
    other("restart", "shop-db-1")
    other("stop", "shop-db-1")
    finds(one, "db")
    seen = one("exec", "client", "sh", "-c", ": >/tmp/end; cat /tmp/seen").stdout.split()
    other("rm", "shop-db-1")
    assert seen and other.address("blog-api-1") not in seen


def test_another_project_never_replaces_what_the_engine_finds(engines):
    one, other = engines
    finds(one, "db", other.address("blog-api-1"))
    one("network", "create", "inner")
    one("network", "connect", "inner", "client")
    for network in ("inner", "weavemesh"):
        one.start("local-db", "--network-alias=db", network=network)
        finds(one, "db", one.endpoint("local-db", network=network)["IPAddress"])
        one("rm", "-f", "local-db")
    one("network", "disconnect", "inner", "client")


def test_a_name_of_the_project_leads_to_no_stranger_on_the_same_host(engines):
    one, other = engines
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
    other("create", "--name=stopped", "--network=weavemesh", *service("shop", "mq"), one.image, "sh")
    finds(one, "mq")
    other("rm", "-f", "stopped", "queue")
    finds(one, "mq", one.address("blog-queue"))
    one("rm", "-f", "blog-queue")
    one("network", "disconnect", "back", "client")


def test_a_replica_leaves_while_it_is_paused_or_stopping_but_not_when_it_reloads(engines):
    one, other = engines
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
    # Podman's event does not name the signal.
    finds(one, "pool", first, *[second] * (other.name == "podman"))
    with running(other.machine.start(other.program, "stop", "-t600", "pool2")) as stop:
        finds(one, "pool", first)
        finds(one, other.id("pool2")[:12], second)
        other("kill", "pool2")
        stop.wait(120)
    other("rm", "-f", "pool1", "pool2")


def set_health(engine, name, script):
    engine("exec", name, "sh", "-c", script)
    engine.check_health(name)


def test_names_follow_health_also_after_a_restart_of_the_agent(engines):
    one, other = engines
    check = ("--health-cmd=cat /tmp/well", "--health-interval=1s", "--health-retries=1")
    one.start("worker1", *service("shop", "worker"), *check)
    other.start("worker2", *service("shop", "worker"), *check)
    first, second = one.address("worker1"), other.address("worker2")
    finds(one, "worker", first, second)
    set_health(other, "worker2", ": >/tmp/well")
    finds(one, "worker", second)
    finds(one, "worker1", first)
    one.machine.weavemesh("stop")
    set_health(one, "worker1", ": >/tmp/well")
    one.machine.weavemesh("up")
    finds(one, "worker", first, second)
    set_health(other, "worker2", "busybox rm /tmp/well")
    finds(one, "worker", first)
    one("rm", "-f", "worker1")
    finds(one, "worker", second)
    other("rm", "-f", "worker2")


@pytest.mark.parametrize("resolver", ["musl", "glibc", "go"])
def test_replicas_share_the_load(engines, clients, resolver):
    """With even chances, a count below these bounds has a probability of less than one in a million."""
    one, _ = engines
    if resolver == "go":
        build_go_client(clients[0])
    for client, name, count, queries, least in (
        ("client", "api", 3, 300, 60),
        ("client4", "api", 3, 300, 60),
        ("client", "shop-api-1", 2, 60, 10),
    ):
        script = f"for _ in $(busybox seq {queries}); do set -- $(/clients/{resolver} {name}); echo $1; done"
        firsts = one("exec", client, "sh", "-c", script, timeout_s=600).stdout.split()
        chosen = Counter(ip_address(first).packed[-4:] for first in firsts)
        assert len(chosen) == count and min(chosen.values()) >= least, (client, name, chosen)


def test_a_query_for_ipv6_alone_gets_a_replica(engines):
    one, _ = engines
    one("exec", "client", "ping", "-6", "-c1", "-W30", "api")


def test_the_mesh_interface_has_no_link_local_address(engines):
    one, _ = engines
    links = json.loads(one.namespace("shop-api-1").run("ip", "-j", "address").stdout)
    held = [{address["local"] for address in link["addr_info"]} for link in links]
    assert set(one.addresses("shop-api-1")) in held
