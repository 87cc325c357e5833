"""On one host, Traefik's Docker provider still reaches its backends after `weavemesh compose`."""

import json

import pytest

from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.login import install
from tests.toolkit.traefik import import_traefik, wait_for_replicas

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

# Traefik usually picks the first network in alphabetical order. The project's mesh network comes after "admin".
SHARED = ("admin", "web", "www")


@pytest.fixture(scope="module")
def host(module_lab):
    machine, _ = module_lab.lan("one", "other")
    install({machine: "192.0.2.1"})
    install_compose(machine)
    with dockerd(machine) as docker:
        import_traefik(docker)
        machine.weavemesh("up", "--init")
        for network in SHARED:
            docker("network", "create", network)
        yield docker


@pytest.fixture
def start(host):
    """Return a function that starts these services as a project."""
    projects = []

    def start(name, *, is_in_mesh=True, **services):
        networks = {network: {"external": True} for network in SHARED} | {"back": {}}
        text = json.dumps({"services": services, "networks": networks})
        projects.append(project := ComposeProject(host, name, {"compose.yaml": text}))
        if is_in_mesh:
            project.prepare(*services)
        project("up", "--wait")

    yield start
    for project in reversed(projects):
        project("down", "--timeout=0")
        project.run("rm", "-f", "compose.override.yaml")


def traefik(*networks, option=None):
    return {
        "image": "traefik:v3",
        "command": ["--providers.docker", *([f"--providers.docker.network={option}"] if option else [])],
        "volumes": ["/run/docker.sock:/var/run/docker.sock"],
        "ports": ["80:80"],
        "networks": networks,
    }


def backend(*networks, label=None):
    return {
        "image": IMAGE,
        "command": ["sh", "-c", "echo $$HOSTNAME >/tmp/index.html; exec httpd -f -h /tmp"],
        # Traefik picks a network for each replica, so it is unlikely to be right for all by chance.
        "deploy": {"replicas": 3},
        "expose": ["80"],
        "labels": {"traefik.http.routers.shop.rule": "Host(`shop.example.com`)"}
        | ({"traefik.docker.network": label} if label else {}),
        "networks": networks,
    }


@pytest.mark.parametrize(
    ("proxy", "web"),
    [
        pytest.param(traefik("web"), backend("web"), id="only-network"),
        pytest.param(traefik("web"), backend("default", "web", label="web"), id="label"),
        pytest.param(traefik("web", option="web"), backend("default", "web"), id="option"),
        pytest.param(traefik("web", "www"), backend("web", "www", label="www"), id="two-shared"),
    ],
)
def test_traefik_outside_the_mesh_uses_the_shared_network(host, start, proxy, web):
    start("shop", web=web)
    start("edge", is_in_mesh=False, traefik=proxy)
    wait_for_replicas(host.machine, host)


@pytest.mark.parametrize(
    ("proxy", "web"),
    [
        pytest.param(traefik("default"), backend("default"), id="only-network"),
        pytest.param(traefik("default"), backend("default", "back", label="shop_default"), id="label"),
        pytest.param(traefik("default", option="shop_default"), backend("default", "back"), id="option"),
        pytest.param(traefik("default"), backend("default", "admin", label="shop_default"), id="label-and-shared"),
        pytest.param(traefik("default", option="shop_default"), backend("default", "admin"), id="option-and-shared"),
    ],
)
def test_traefik_reaches_a_backend_of_its_own_project(host, start, proxy, web):
    start("shop", traefik=proxy, web=web)
    wait_for_replicas(host.machine, host)


def test_traefik_in_the_network_of_the_host_reaches_a_backend(host, start):
    start("shop", web=backend("default"))
    start("edge", is_in_mesh=False, traefik=traefik() | {"network_mode": "host", "ports": []})
    wait_for_replicas(host.machine, host)


def test_traefik_in_the_mesh_reaches_a_backend_outside_it(host, start):
    start("shop", is_in_mesh=False, web=backend("web"))
    start("edge", traefik=traefik("web"))
    wait_for_replicas(host.machine, host)
