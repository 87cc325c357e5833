"""Ephemeral hosts are removed without an operator, stop using their addresses in time, and rejoin by themselves."""

import shlex

import pytest

from tests.toolkit.agent import (
    addresses_of,
    notes_of,
    resolve,
    wait_for_code,
    wait_for_only,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

EPHEMERAL = "--ephemeral", "--lease", "1m"


def owners_of(machine):
    return sorted(entry["nickname"] for entry in machine.status()["ipam"]["entries"])


def cut_off(machine):
    machine.ip("link", "set", "eth0", "down")


def heal(machine):
    machine.ip("link", "set", "eth0", "up")


def test_hosts_that_are_cut_off_stop_using_their_addresses_and_rejoin(trio):
    server, one, other = trio
    server.weavemesh("up", "--init")
    _, *line = shlex.split(server.weavemesh("invite", "--ephemeral", "--uses", "2").stdout)
    assert line[-1] == "--ephemeral"
    for machine in (one, other):
        machine.weavemesh(*line, "--lease", "1m")
    database, web, neighbour, far = server.add_pod("db"), one.add_pod("web"), one.add_pod("cache"), other.add_pod("far")
    _, [vault, _] = one.add_container("vault")
    one.apply_policy("policies: {closed: {for: app=vault, in: none}}")
    wait_until_connected(database, web, neighbour, far)
    former_address = addresses_of(one)[0]

    cut_off(server)
    wait_until(lambda: "ephemeral" in notes_of(server), what="a note on the silent hosts")
    assert server.weavemesh("status").returncode == 0
    wait_until(lambda: "stops using its addresses" in notes_of(one), what="a warning")
    wait_for_only("lease-expired", one, other)
    for pod in (neighbour, far):
        wait_until(lambda: not web.answers(str(pod.ipv4), seconds=1), what="no connection")  # noqa: B023
    assert "lease has ended" in one.weavemesh("ps").stdout
    assert "lease" in one.add_netns("late").cni("ADD", check=False).stdout

    heir = server.add_netns("heir")
    attach = "attach", heir.name, "--address", vault
    wait_until(lambda: not server.weavemesh(*attach, check=False).returncode, what="the takeover", seconds=400)
    wait_until(lambda: len(owners_of(server)) == 1, what="the takeover of all blocks")
    assert server.status()["ok"]

    heal(server)
    wait_for_only("address-reclaimed", one)
    assert addresses_of(one)[0] != former_address
    assert f"web ({web.ipv4})" in wait_for_code(one, "address-reclaimed")["sentence"]
    assert "restart the container" in " ".join(one.weavemesh("ps").stdout.split())
    new = one.add_pod("new")
    assert not web.answers(str(neighbour.ipv4), seconds=1) and not resolve(new, "web")
    # The policy of the disconnected container does not follow its address.
    wait_until(lambda: new.answers(vault, seconds=1), what="the new user of the address to answer")
    assert "do not arrive" not in one.weavemesh("why", "demo/new", vault, "tcp/80").stdout
    one.weavemesh("attach", "vault", "--default-route", "--label", "app=vault")
    assert not new.answers(resolve(new, "vault")[0], seconds=1)
    for pod in (web, neighbour, far):
        pod.cni("DEL")
        pod.add()
    wait_until_connected(database, web, neighbour, far)
    wait_until_well(*trio)


@pytest.mark.long
def test_a_partition_takes_nothing_from_a_host_that_reaches_a_permanent_one(trio):
    first, second, ephemeral = trio
    first.weavemesh("up")
    second.weavemesh("up", "192.0.2.1")
    ephemeral.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    pods = [machine.add_pod("web") for machine in trio]
    wait_until_connected(*pods)
    name = ephemeral.status()["agent"]["name"]

    cut_off(first)
    wait_until(lambda: "stay reserved" in notes_of(first), what="the addresses to wait for the permanent host")

    def is_overdue():
        [peer] = [peer for peer in first.status()["peers"] if peer["name"] == name]
        return peer["last_seen_s"] > 130

    wait_until(is_overdue, what="more than two leases", seconds=300)
    assert len(owners_of(first)) == 3 and pods[2].answers(str(pods[1].ipv4))
    heal(first)
    wait_until_connected(*pods)
    wait_until_well(*trio)
