"""A project of Compose whose services are in its own network and in the mesh."""

import os

import pytest

from tests.toolkit.agent import pod_leftovers, resolve, wait_until_well
from tests.toolkit.compose import compose_program
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.resolvers import CLIENTS, build_clients
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FIXED = "10.32.1.7"
PROJECT = f"""
x-server: &server
  image: {IMAGE}
  command: httpd -f -p 80 -h /www
  stop_signal: SIGKILL
services:
  web:
    <<: *server
    container_name: web
    volumes: ["${{VOLUME}}"]
    ports: ["8080:80"]
    networks:
      default:
      weavemesh: {{ipv4_address: {FIXED}}}
    dns: 169.254.1.1
    dns_search: mesh.internal
    dns_opt: ["ndots:2"]
  cache:
    <<: *server
    container_name: cache
networks:
  weavemesh: {{external: true}}
"""
FILE = "/run/shop/compose.yaml"


@pytest.fixture
def compose():
    # Debian's Compose 1 cannot recreate containers on a current Docker.
    program = str(compose_program()) if os.environ.get("WM_TEST_DOCKER") else "docker-compose"
    require(program)
    return program, "-f", FILE


def serves(place, address, port):
    fetch = rf"printf 'GET / HTTP/1.0\r\n\r\n' | busybox nc -w10 {address} {port}"
    return "hello" in place.run("sh", "-c", fetch, check=False).stdout


@pytest.mark.long
def test_a_service_is_in_its_project_and_in_the_mesh(pair, compose, tmp_path):
    one, other = pair
    one.environment["VOLUME"] = build_clients(tmp_path).removeprefix("--volume=")
    one.write_file(FILE, PROJECT)
    other.weavemesh("up")
    one.weavemesh("up", "192.0.2.2")
    far = other.add_pod("far")
    with dockerd(one) as docker:
        docker.wait_for_network()
        for options in ((), ("--force-recreate",)):
            one.run(*compose, "up", "-d", *options, timeout_s=300)
            wait_until(lambda: serves(far, FIXED, 80), what="the fixed address")
            assert serves(other, "192.0.2.1", 8080)
            wait_until(lambda: resolve(far, "web") == [FIXED], what="the name of the service in the mesh")
            cache = docker.endpoint("cache", network="shop_default")["IPAddress"]
            for name, address in (("cache", cache), ("far", str(far.ipv4))):
                assert all(address in docker("exec", "web", client, name).stdout.split() for client in CLIENTS)
                assert docker.answers("web", address)
        one.run(*compose, "stop", timeout_s=300)
        claim = ("ipam", "claim", "wm-test", FIXED)
        assert "in use" in other.weavemesh(*claim, check=False).stderr
        wait_until_well(one, other)
        one.run(*compose, "down", timeout_s=300)
        assert "weavemesh" in docker.networks()
        wait_until(lambda: not pod_leftovers(one), what="the address and the interface to be removed")
        wait_until(lambda: other.weavemesh(*claim, check=False).returncode == 0, what="the end of the reservation")
