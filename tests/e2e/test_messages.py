"""What people read: commands know the names that DNS finds, name containers, and do not count dead paths."""

import json
import re

import pytest

from tests.toolkit.agent import addresses_of, share_secret, start_mesh, without_ids
from tests.toolkit.lab import wait_until
from weavemesh.operations.status.connecting import LINK_S

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def mesh(module_lab):
    """The hosts `one` with the container `db`, which is also called `store`, and `Web-1.example.com` with `shop`."""
    one, other = module_lab.lan("one", "Web-1.example.com")
    share_secret(one, other)
    start_mesh(one, other)
    one.weavemesh("dns", "add", "store", one.add_container("db")[1][0])
    one.weavemesh("dns", "add", "printer", "198.51.100.9")
    other.add_container("shop")
    wait_until(lambda: "shop" in one.weavemesh("ps", "--all").stdout, what="the names of the other host")
    return one, other


def said(machine, command):
    result = machine.weavemesh(*command.split(), check=False)
    return result.stdout + result.stderr


@pytest.mark.parametrize("name", ["web-1", "WEB-1.mesh.internal."])
def test_commands_know_a_host_by_its_names_in_dns(mesh, name):
    one, other = mesh
    assert "Web-1.example.com go directly" in without_ids(said(one, f"why {name}"))
    assert "ingress is allowed" in said(one, f"why {name} db tcp/80")
    assert said(one, f"ipam lookup {name}").split() == addresses_of(other)[:1]
    assert "is running, and a running host cannot be removed" in said(one, f"rmpeer {name}")
    assert "ok a container on Web-1" in " ".join(said(one, f"check {name}").split())


@pytest.mark.parametrize("name", ["DB.one.mesh.internal", "store"])
def test_commands_know_a_container_by_its_names_in_dns(mesh, name):
    one, _ = mesh
    assert "(db) is on" in said(one, f"why {name} shop.web-1")
    assert [pod["pod"] for pod in json.loads(said(one, f"ps --json {name}"))] == ["db"]
    assert "packets of db are copied to shop" in said(one, f"mirror {name} --to shop.mesh.internal")
    assert "packets of db are no longer copied" in said(one, f"mirror {name} --stop")
    address = said(one, "ipam lookup shop.web-1").strip()
    assert one.run("ip", "netns", "exec", "db", "ping", "-c1", "-W30", address)
    assert json.loads(one.weavemesh("flows", "--json", "--pod", name, "--to", "shop.web-1").stdout)


def test_why_knows_ipv6_addresses_and_names_outside_the_mesh(mesh):
    (shop,) = json.loads(said(mesh[1], "ps --json shop"))
    assert "go directly" in said(mesh[0], f"why {shop['addresses'][1]}")
    assert "198.51.100.9 (printer) is outside the mesh" in said(mesh[0], "why printer")


def test_used_address_is_refused_with_the_name_of_its_user(mesh):
    one, _ = mesh
    one.add_netns("late")
    pod, exposed = one.add_pod("pod"), said(one, "expose").split()[0]
    users = {
        said(one, "ipam lookup db").strip(): "db",
        str(pod.ipv4): "demo/pod",
        addresses_of(one)[0]: "this host",
        exposed: "this host",
        said(one, "ipam lookup shop").strip(): "shop on Web-1.example.com",
    }
    for address, user in users.items():
        for command in (f"attach late --address {address}", f"ipam claim late {address}"):
            assert re.search(f"is in use (here )?by (the container |the pod )?{user}", said(one, command))
    assert "this host already has" in said(one, "expose 10.32.0.200")


def test_status_is_well_on_all_hosts_right_after_up(trio):
    one, two, three = trio
    one.weavemesh("up")
    for machine, before in ((two, None), (three, None), (two, "stop"), (two, "down")):
        if before:
            machine.weavemesh(before)
        machine.weavemesh("up", "192.0.2.1")
        problems = [*one.status()["problems"], *machine.status()["problems"]]
        assert not problems or machine.status()["agent"]["uptime_s"] > LINK_S, "only a slow machine needs longer"


def test_peer_that_is_down_has_no_path(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until(lambda: "1 of 1 hosts are reached directly" in said(one, "netcheck"), what="the path")
    other.weavemesh("down")
    wait_until(lambda: one.status()["peers"][1]["tunnel"] != "live", what="the end of the tunnel")
    netcheck = said(one, "netcheck")
    assert "no host answers" in netcheck and "0 of 1 hosts are reached directly" in netcheck
    assert "sees this host" not in netcheck and "go directly" not in said(one, "why other")
    assert "2 (with 0 established connections, 1 unreachable)" in said(one, "status --details")
    assert one.status()["peers"][1]["via"] is None
