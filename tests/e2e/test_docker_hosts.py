"""Docker as hosts have it: started before the agent, or with other settings."""

from contextlib import ExitStack

import pytest

from tests.toolkit.agent import pod_leftovers, resolve, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.pings import every_ping_answered
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]


def test_a_dockerd_with_another_pid_file_gets_its_network_and_plugin(pair):
    """This dockerd comes after the agent, and has its pid file elsewhere, as that of the snap."""
    host, _ = pair
    host.weavemesh("up")
    with dockerd(host, "--pidfile=/run/elsewhere.pid") as docker:
        docker.wait_for_network()
        host.run("rm", "-r", "/run/docker/plugins")
        docker.start("web")
        wait_until_well(host)


def test_containers_start_after_docker_has_stopped_waiting_for_the_agent(pair):
    host, _ = pair
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        docker.start("web", "--restart=always", "--ip=10.32.1.7")
        docker.start("sidecar", "--restart=always", network="container:web")
        docker.start("stopped", "--restart=unless-stopped")
        docker("stop", "stopped")
        docker.stop_daemon()
    with dockerd(host) as docker:
        wait_until(lambda: host.answers("10.32.1.7", seconds=1), what="the container that dockerd starts again")
        assert docker.networks().count("weavemesh") == 1
        docker.stop_daemon()
    host.weavemesh("stop")
    with dockerd(host) as docker:
        wait_until(lambda: docker("inspect", "-f", "{{.State.Error}}", "web").stdout.strip(), what="the failure")
        host.weavemesh("up")
        names = ("ps", "--format", "{{.Names}}")
        wait_until(lambda: sorted(docker(*names).stdout.split()) == ["sidecar", "web"], what="the containers")
        assert host.answers("10.32.1.7")
        wait_until_well(host)


def test_status_names_address_pools_in_the_range_of_the_mesh(pair):
    host, _ = pair
    run = ("run", "--rm", "--network=weavemesh", IMAGE, "ping", "-c1", "-W10", "192.0.2.2")
    with dockerd(host, "--bip=172.17.0.1/16", "--default-address-pool=base=10.40.0.0/16,size=24") as docker:
        host.weavemesh("up")
        wait_until(lambda: "default-address-pools" in host.weavemesh("status", check=False).stdout, what="the problem")
        assert docker(*run, check=False).returncode != 0
        docker.stop_daemon()
    with dockerd(host, "--default-address-pool=base=10.200.0.0/16,size=24") as docker:
        follow_remedy(host, "docker-subnets", choose="docker network rm docker_gwbridge")
        docker(*run)
        wait_until_well(host)


def test_with_live_restore_containers_stay_connected_while_docker_restarts(pair):
    host, other = pair
    other.weavemesh("up")
    host.weavemesh("up", "192.0.2.2")
    far = other.add_pod("far")
    with ExitStack() as pings:
        with dockerd(host, "--live-restore") as docker:
            docker.wait_for_network()
            docker.start("web")
            address = docker.address("web")
            wait_until(lambda: resolve(far, "web") == [address], what="its name")
            pings.enter_context(every_ping_answered(far, address, docker.endpoint("web")["GlobalIPv6Address"]))
            docker.stop_daemon()
        host.restart_agent()
        assert resolve(host, "web") == [address]
        # After a slow restart, the other host counts the names only when the tunnel has answered again.
        wait_until(lambda: resolve(far, "web") == [address], what="its name, without dockerd")
        with dockerd(host, "--live-restore") as docker:
            docker.start("later")
            assert docker.address("web") == address != docker.address("later")
            assert docker.answers("later", address) and docker.answers("web", "192.0.2.2")
            assert resolve(far, "web") == [address]
            wait_until_well(host)
            pings.close()
            docker("rm", "-f", "web", "later")
            wait_until(lambda: not pod_leftovers(host), what="the addresses and interfaces to be removed")
