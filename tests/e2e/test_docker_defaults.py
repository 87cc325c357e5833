"""Mesh containers get the defaults that the operator has configured for Docker's bridge networks."""

import json

import pytest

from tests.toolkit.agent import wait_for_code, wait_until_well
from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.login import install
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

HOST = "192.0.2.1"
BINDING = "com.docker.network.bridge.host_binding_ipv4"
MTU = "com.docker.network.driver.mtu"
PROJECT = f"""
services:
  db: {{image: {IMAGE}, command: [sleep, "100000"], stop_grace_period: 0s, ports: ["5432:5432"]}}
  web: {{image: {IMAGE}, command: [sleep, "100000"], stop_grace_period: 0s, ports: ["{HOST}:8080:80"]}}
"""


def listeners(host, port):
    return {line.split()[3] for line in host.run("ss", "-Hltn", f"sport = {port}").stdout.splitlines()}


def mtu_to_outside(docker, name):
    container = docker.namespace(name)
    (route,) = json.loads(container.run("ip", "-j", "route", "get", "192.0.2.2").stdout)
    return json.loads(container.run("ip", "-j", "link", "show", route["dev"]).stdout)[0]["mtu"]


def test_a_compose_project_publishes_ports_where_it_would_without_the_mesh(pair):
    host, _ = pair
    install({host: HOST})
    install_compose(host)
    defaults = {BINDING: "127.0.0.1", MTU: "1300", "com.docker.network.enable_ipv6": "true"}
    host.write_file("/etc/docker/daemon.json", json.dumps({"default-network-opts": {"bridge": defaults}}))
    with dockerd(host, is_current=True) as docker:
        host.weavemesh("up")
        assert "docker_gwbridge" not in docker.networks(), "its subnet could hide a network that the host uses"
        project = ComposeProject(docker, "shop", {"compose.yaml": PROJECT})
        project.prepare("db", "web")
        project("up", "--wait")
        assert listeners(host, 5432) == {"127.0.0.1:5432"} and listeners(host, 8080) == {f"{HOST}:8080"}
        assert mtu_to_outside(docker, "shop-db-1") == 1300 and docker.answers("shop-db-1", "192.0.2.2")
        assert not docker.namespace("shop-web-1").answers(docker.bridge_address("shop-db-1"), seconds=1)
        assert not json.loads(docker("network", "inspect", "docker_gwbridge").stdout)[0]["EnableIPv6"]
        wait_until_well(host)

        project("down")
        assert "docker_gwbridge" in docker("network", "prune", "-f").stdout
        docker.wait_for_network()
        docker.start("plain", "-p", "5433:5432")
        assert listeners(host, 5433) == {"127.0.0.1:5433"}
        docker("rm", "-f", "plain")


def test_a_bridge_that_is_older_than_the_defaults_is_reported(pair):
    host, _ = pair
    host.weavemesh("up")
    with dockerd(host, is_current=True) as docker:
        docker.wait_for_network()
        docker.start("db", "-p", "5432:5432", "--restart=always")
        docker.stop_daemon()
    with dockerd(host, f"--default-network-opt=bridge={BINDING}=127.0.0.1", "--mtu=1300", is_current=True) as docker:
        docker.start("job", "--rm")
        assert "0.0.0.0:5432" in listeners(host, 5432)
        problem = wait_for_code(host, "docker-defaults-missing")
        assert "deletes job" in problem["remedy"]
        follow_remedy(host, problem)
        assert listeners(host, 5432) == {"127.0.0.1:5432"} and mtu_to_outside(docker, "db") == 1300
        wait_until_well(host)
        docker("rm", "-f", "db")
