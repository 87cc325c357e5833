"""A container's `--ip` stays reserved until the container is removed."""

import pytest

from tests.toolkit.agent import kill_agent, pod_leftovers, resolve, start_mesh, wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

FIXED = "10.32.1.7"
"""Its /24 is otherwise empty, so another host could take it over."""


def claim(machine):
    return machine.weavemesh("ipam", "claim", "wm-test", FIXED, check=False)


def test_a_stopped_container_keeps_its_address_until_it_is_removed(pair):
    host, other = pair
    with dockerd(host) as docker:
        start_mesh(host, other)
        docker.wait_for_network()
        docker.start("db", f"--ip={FIXED}")
        docker("stop", "db")
        docker.start("web")
        assert docker.address("web") != FIXED
        host.restart_agent()
        wait_until(lambda: " db" in host.weavemesh("ipam", "lookup", FIXED).stdout, what="the holder's name")
        wait_until_well(host, other)
        assert "a stopped Docker container" in claim(host).stderr
        assert "in use" in claim(other).stderr
        assert [pod["pod"] for pod in host.status()["pods"]] == ["web"]
        assert not resolve(host, "db")
        docker("start", "db")
        assert other.answers(FIXED) and docker.answers("db", "192.0.2.2")
        docker("restart", "db")
        assert other.answers(FIXED) and docker.answers("db", "192.0.2.2")
        docker("rm", "-f", "db", "web")
        wait_until(lambda: claim(other).returncode == 0, what="the release of the address")
        assert not pod_leftovers(host)


def test_the_address_outlasts_a_power_failure(pair):
    host, _ = pair
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        docker.start("db", f"--ip={FIXED}")
        wait_until(lambda: resolve(host, "db") == [FIXED], what="its name")
        kill_agent(host)
        host.run("cp", "-a", "/var/lib/weavemesh", "/run/wm-state")
        host.weavemesh("up")
        docker.stop_daemon()
    # As after a power failure, the state on disk has a running container, and the kernel does not.
    kill_agent(host)
    host.run("cp", "-aT", "/run/wm-state", "/var/lib/weavemesh")
    host.weavemesh("up")
    wait_until(lambda: not resolve(host, "db"), what="the end of its name")
    assert "a stopped Docker container" in claim(host).stderr
    with dockerd(host) as docker:
        docker.start("web")
        docker("start", "db")
        assert docker.answers("web", FIXED)
        docker("stop", "db")
        kill_agent(host)
        docker("rm", "db")
        host.weavemesh("up")
        wait_until(lambda: claim(host).returncode == 0, what="the release of the address")
