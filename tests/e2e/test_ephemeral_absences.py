"""An ephemeral host that was stopped or has a full disk still obeys its lease, and no host depends on its return."""

import shlex

import pytest

from tests.toolkit import disks
from tests.toolkit.agent import (
    codes_of,
    notes_of,
    share_secret,
    wait_for_code,
    wait_for_only,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

EPHEMERAL = "--ephemeral", "--lease", "1m"


def wait_for_owners(machine, count):
    wait_until(lambda: len(machine.status()["ipam"]["entries"]) == count, what="the takeover", seconds=300)


def reattach(*pods):
    for pod in pods:
        pod.cni("DEL")
        pod.add()


def test_an_agent_that_starts_after_its_lease_disconnects_its_pods_and_waits_for_a_permanent_host(pair):
    server, worker = pair
    server.weavemesh("up")
    worker.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    database, web, cache = server.add_pod("db"), worker.add_pod("web"), worker.add_pod("cache")
    wait_until_connected(database, web, cache)
    assert "this host is ephemeral" in worker.weavemesh("stop").stderr
    wait_for_only("peer-unreachable", server)
    # The addresses stay reserved for as long as the tunnel answers.
    worker.ip("link", "set", "eth0", "down")
    wait_for_owners(server, 1)
    worker.ip("link", "set", "eth0", "up")
    wait_until(lambda: not web.answers(str(database.ipv4), seconds=1), what="the tunnel to close")
    server.weavemesh("stop")

    assert worker.weavemesh("up", "--wait", "10", check=False).returncode == 1
    wait_for_code(worker, "lease-expired")
    wait_until(lambda: not web.answers(str(cache.ipv4), seconds=1), what="the pods to be disconnected")
    server.weavemesh("up")
    wait_until(lambda: worker.status()["agent"]["ready"], what="the host to rejoin")
    assert "lost the addresses" in notes_of(worker)
    reattach(web, cache)
    wait_until_connected(database, web, cache)
    wait_until_well(*pair)


def test_the_lease_expires_on_a_full_disk(pair):
    server, worker = pair
    disks.mount_small_disks(worker)
    server.weavemesh("up")
    worker.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    database, web, cache = server.add_pod("db"), worker.add_pod("web"), worker.add_pod("cache")
    wait_until_connected(database, web, cache)
    disks.fill(worker)
    wait_for_code(worker, "disk-full")
    server.ip("link", "set", "eth0", "down")
    wait_until(lambda: not web.answers(str(cache.ipv4), seconds=1), what="the pods to be disconnected", seconds=200)

    disks.free(worker)
    server.ip("link", "set", "eth0", "up")
    wait_until(lambda: "lease-expired" not in codes_of(worker), what="the host to rejoin")
    wait_until(lambda: worker.status()["agent"]["ready"], what="the host to be ready")
    reattach(web, cache)
    wait_until_connected(database, web, cache)
    wait_until_well(*pair)


def test_a_host_forgets_the_ephemeral_one_that_invited_it(lab):
    server, worker, guest = lab.lan("server", "worker", "guest")
    share_secret(server, worker)
    server.weavemesh("up")
    worker.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    _, *line = shlex.split(worker.weavemesh("invite").stdout)
    guest.weavemesh(*line)
    pods = server.add_pod("db"), guest.add_pod("web")
    wait_until_connected(*pods)
    lab.power_off(worker)
    wait_until(lambda: not guest.status()["router"]["targets"], what="the target to be forgotten", seconds=300)
    wait_for_owners(guest, 2)
    wait_until_well(server, guest)
    guest.restart_agent()
    wait_until_well(server, guest)
    wait_until_connected(*pods)
