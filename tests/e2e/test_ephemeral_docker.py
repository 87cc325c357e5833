"""Docker's containers on an ephemeral host lose the mesh when its lease expires, and get it back afterwards."""

from functools import partial

import pytest

from tests.toolkit.agent import codes_of, log_lines, resolve, wait_for_code, wait_for_only, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import run_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

FIXED, DNS = "10.32.1.7", "169.254.1.1"


def addresses_of(docker, name):
    endpoint = docker.endpoint(name)
    return endpoint["IPAddress"], endpoint["GlobalIPv6Address"]


def wait_until_usable(docker, database):
    """Wait until both containers and the database reach each other, by name and in both address families."""
    for name in ("web", "fixed"):
        addresses = addresses_of(docker, name)
        for address in addresses:
            wait_until(partial(database.answers, address, seconds=1), what=f"{name} to answer at {address}")
        for address in (str(database.ipv4), str(database.ipv6), f"{database.machine.name}.mesh.internal"):
            wait_until(partial(docker.answers, name, address), what=f"{name} to reach {address}")
        wait_until(lambda: resolve(database, name) == [addresses[0]], what=f"the name of {name}")  # noqa: B023


@pytest.fixture
def expired(pair):
    """Docker on a host whose lease has expired, its exposed address, and a database on the permanent host."""
    server, worker = pair
    with dockerd(worker) as docker:
        server.weavemesh("up")
        worker.weavemesh("up", "192.0.2.1", "--ephemeral", "--lease", "1m")
        database = server.add_pod("db")
        exposed = worker.weavemesh("expose").stdout.split()[0]
        docker.wait_for_network()
        docker.start("web", "--dns", DNS)
        docker.start("fixed", "--dns", DNS, "--ip", FIXED)
        wait_until_usable(docker, database)
        server.ip("link", "set", "eth0", "down")
        wait_until(lambda: "lease-expired" in codes_of(worker), what="the end of the lease")
        yield docker, exposed, database


def test_containers_keep_their_addresses_if_the_host_is_back_in_time(expired):
    docker, exposed, database = expired
    database.machine.ip("link", "set", "eth0", "up")
    wait_until_usable(docker, database)
    wait_until(partial(database.answers, exposed, seconds=1), what="the exposed address to answer")
    wait_until_well(docker.machine, database.machine)


def test_containers_that_have_lost_their_addresses_work_after_a_restart(expired):
    docker, exposed, database = expired
    server, worker = database.machine, docker.machine
    web = addresses_of(docker, "web")
    assert "lease" in docker("run", "--rm", "--network", "weavemesh", IMAGE, "true", check=False).stderr
    assert not any(docker.answers("fixed", address) for address in web)
    assert "do not arrive" in worker.weavemesh("why", "web", "fixed").stdout
    assert not worker.answers(exposed, seconds=1)

    wait_until(lambda: len(server.status()["ipam"]["entries"]) == 1, what="the takeover", seconds=300)
    claim = "ipam", "claim", "printer", web[0]
    wait_until(lambda: server.weavemesh(*claim, check=False).returncode == 0, what="the end of the hold")
    server.ip("link", "set", "eth0", "up")
    wait_until(lambda: codes_of(worker) == ["address-reclaimed"], what="the host to rejoin")
    problem = wait_for_code(worker, "address-reclaimed")
    assert f"web ({web[0]})" in problem["sentence"] and f"the exposed address ({exposed})" in problem["sentence"]
    exposed_now = run_remedy(worker, problem).stdout.split()[0]
    docker("restart", "web", "fixed")
    wait_until_usable(docker, database)
    assert docker.address("fixed") == FIXED and docker.address("web") != web[0]
    assert database.answers(exposed_now)
    wait_until_well(server, worker)


def test_attached_containers_keep_their_rules_through_restarts_of_both_kinds(trio):
    server, worker, _outside = trio
    with dockerd(worker) as docker:
        server.weavemesh("up")
        worker.weavemesh("up", "192.0.2.1", "--ephemeral", "--lease", "1m")
        database, _ = server.add_container("db")
        worker.apply_policy("policies: {locked: {for: app=locked, out: [{to: app=db}]}}")
        docker.start("stranger", network="bridge")
        for name in ("running", "restarted"):
            docker.start(name, network="bridge")
            worker.weavemesh("attach", name, "--label", "app=locked")
        [former] = resolve(database, "running")
        assert docker.answers("stranger", "192.0.2.3")

        def reaches_outside(name):
            return docker("exec", name, "ping", "-c1", "-W1", "192.0.2.3", check=False).returncode == 0

        def is_denied_by_name():
            denied = worker.weavemesh("flows", "--denied").stdout
            return not reaches_outside("running") and "running" in denied and "would allow" not in denied

        server.ip("link", "set", "eth0", "down")
        wait_for_code(worker, "lease-expired")
        docker("restart", "-t0", "restarted")
        wait_until(lambda: not reaches_outside("restarted"), what="the egress rules")
        assert "container-failed" not in str(log_lines(worker))

        heir = "attach", server.add_netns("heir").name, "--address", former
        wait_until(lambda: not server.weavemesh(*heir, check=False).returncode, what="the takeover", seconds=400)
        server.ip("link", "set", "eth0", "up")
        [target] = wait_until(lambda: resolve(database, "db"), what="the name of db")
        wait_until(partial(docker.answers, "restarted", target), what="the restarted container to be attached")
        for _ in range(2):
            worker.restart_agent()
            wait_for_only("address-reclaimed", worker)
            assert f"running ({former})" in wait_for_code(worker, "address-reclaimed")["sentence"]
        wait_until(is_denied_by_name, what="the denial in `flows`")

        docker("restart", "-t0", "running")
        wait_until(partial(docker.answers, "running", target), what="the other container to be attached")
        wait_until(lambda: not reaches_outside("running"), what="the egress rules")
        wait_until_well(server, worker)
