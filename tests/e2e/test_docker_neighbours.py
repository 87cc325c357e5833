"""An agent beside Docker opens nothing to a neighbour, and `down` leaves no container without its rules."""

from contextlib import ExitStack, suppress
from itertools import product

import pytest

from tests.toolkit.agent import kill_agent, resolve, share_secret, wait_for_code, wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import running, wait_until
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.skips import require
from tests.toolkit.systemd import systemd_machine
from tests.toolkit.two_lans import BEHIND, HOST, NEIGHBOUR, add_nat_bridge, two_lans

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

MESH_NETWORK = ("--driver=weavemesh", "--ipam-driver=weavemesh", "--subnet=10.32.0.0/12")


@pytest.fixture
def machines(lab):
    return two_lans(lab)


def policies(host):
    return [host.run(program, "-S", "FORWARD").stdout.split()[2] for program in ("iptables", "ip6tables")]


def choose_iptables(host, variant):
    for program in ("iptables", "ip6tables"):
        host.run("ln", "-sf", f"/usr/sbin/{program}-{variant}", f"/etc/alternatives/{program}")


@pytest.mark.parametrize("variant", ["nft", pytest.param("legacy", marks=pytest.mark.long)])
def test_a_docker_that_starts_later_gets_its_forward_policy(machines, variant):
    host, neighbour = machines
    choose_iptables(host, variant)
    host.weavemesh("up")
    with dockerd(host) as docker:
        docker.wait_for_network()
        assert not any(neighbour.answers(address, seconds=0.5) for address in BEHIND)
        docker.start("web", "-p", "8080:80")
        pod = host.add_pod("pod")
        assert docker.answers("web", NEIGHBOUR) and all(map(pod.answers, (*BEHIND, docker.address("web"))))
        assert not pod.answers(docker.bridge_address("web"), seconds=0.5)
        host.run("iptables", "-A", "FORWARD", "-p", "udp", "-j", "ACCEPT")
        host.run("iptables", "-A", "FORWARD", "-m", "conntrack", "--ctstate", "RELATED", "-j", "ACCEPT")
        wait_until(lambda: neighbour.reaches(BEHIND[0], 81, protocol="udp", seconds=1), what="the accept rule")
        assert policies(host) == ["DROP", "ACCEPT"] and not neighbour.answers(BEHIND[1], seconds=0.5)

        # The operator's policy stays, but does not open the bridge addresses of mesh containers.
        host.run("iptables", "-P", "FORWARD", "ACCEPT")
        docker("network", "connect", "bridge", "web")
        host.restart_agent()
        assert neighbour.answers(BEHIND[0]) and neighbour.reaches(HOST, 8080)
        bridged = docker.bridge_address("web", network="bridge")
        wait_until(lambda: not neighbour.answers(bridged, seconds=0.5), what="the protection")
        assert host.answers(bridged) and docker.answers("web", NEIGHBOUR)
        wait_until_well(host)


@pytest.mark.parametrize(
    "sign", [pytest.param("/run/docker.sock", marks=pytest.mark.long), "/var/lib/docker/network/x"]
)
def test_an_unused_docker_takes_nothing_from_other_containers(lab, machines, sign):
    host, neighbour = machines
    require("dockerd")
    host.write_file(sign, "")
    host.weavemesh("up")
    container = add_nat_bridge(lab, host, "podman0")
    assert all(map(container.answers, BEHIND))
    assert not any(neighbour.answers(address, seconds=0.5) for address in BEHIND)


@pytest.mark.long
def test_a_docker_that_starts_after_other_containers_leaves_them_connected(lab, machines):
    host, neighbour = machines
    host.weavemesh("up")
    container = add_nat_bridge(lab, host, "podman0")
    with dockerd(host) as docker:
        docker.wait_for_network()
        docker.start("web", "-p", "8080:80", network="bridge")
        assert all(map(container.answers, BEHIND)) and docker.answers("web", NEIGHBOUR)
        assert neighbour.reaches(HOST, 8080)
        closed = *BEHIND, docker.bridge_address("web", network="bridge")
        assert not any(neighbour.answers(address, seconds=0.5) for address in closed)
        # Podman removes its bridge with the last container, and needs forwarding again for the next.
        host.ip("link", "del", "podman0")
        host.restart_agent()
        assert policies(host) == ["ACCEPT", "ACCEPT"]


def test_a_docker_that_starts_while_the_agent_is_stopped_is_closed(machines):
    host, neighbour = machines
    host.weavemesh("up")
    host.weavemesh("stop")
    with dockerd(host) as docker:
        docker.start("web", "-p", "8080:80", network="bridge")
        assert docker.answers("web", NEIGHBOUR) and neighbour.reaches(HOST, 8080)
        closed = *BEHIND, docker.bridge_address("web", network="bridge")
        assert not any(neighbour.answers(address, seconds=0.5) for address in closed)


@pytest.mark.long
@pytest.mark.parametrize(
    "setup",
    [
        "sysctl -w net.ipv4.ip_forward=1",
        "sysctl -w net.ipv4.conf.eth1.forwarding=1",
        "echo net.ipv4.ip_forward=1 >/etc/sysctl.conf",
    ],
)
def test_a_router_is_left_alone(machines, setup):
    host, neighbour = machines
    host.run("sh", "-c", setup)
    host.weavemesh("up")
    with dockerd(host) as docker:
        docker.wait_for_network()
        assert neighbour.answers(BEHIND[0])


@pytest.mark.long
def test_a_docker_that_adds_no_rules_gets_no_policy(machines):
    host, _ = machines
    host.weavemesh("up")
    with dockerd(host, "--iptables=false") as docker:
        docker.wait_for_network()
        assert policies(host) == ["ACCEPT", "ACCEPT"]


@pytest.mark.long
def test_down_leaves_dockers_policy_where_it_leaves_forwarding_on(machines):
    host, _ = machines
    host.weavemesh("up")
    kill_agent(host)
    with dockerd(host):
        host.weavemesh("down")
        assert policies(host) == ["DROP", "ACCEPT"]


@pytest.mark.long
def test_a_bridge_that_docker_cuts_off_is_reported(lab, machines):
    host, _ = machines
    host.run("sysctl", "-w", "net.bridge.bridge-nf-call-iptables=0")
    host.ip("link", "add", "br0", "up", "type", "bridge")
    for number in (1, 2):
        guest = lab.machine(f"guest{number}")
        lab.wire(host, f"tap{number}", guest, f"eth0=203.0.113.{number}/24")
        host.ip("link", "set", f"tap{number}", "master", "br0")
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.start("web")
        assert not guest.answers("203.0.113.1", seconds=0.5)
        (problem,) = host.status()["problems"]
        assert (problem["code"], problem["subject"]) == ("bridge-blocked", "br0")
        follow_remedy(host, problem)
        assert guest.answers("203.0.113.1")
        wait_until_well(host)


@pytest.mark.parametrize(
    ("command", "is_hung"),
    [
        ("down", False),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in (("down", True), ("reset", False), ("uninstall", False))
        ),
    ],
)
def test_containers_are_cut_off_until_their_rules_are_back(machines, command, is_hung):
    host, neighbour = machines
    host.ip("route", "add", "default", "via", NEIGHBOUR)
    with dockerd(host) as docker:
        host.weavemesh("up")
        host.apply_policy(f"policies: {{all: {{for: app=a, out: [{{to: {NEIGHBOUR}/32, ports: [tcp/81]}}]}}}}")
        docker("network", "create", *MESH_NETWORK, "project")
        networks = {"shared": "weavemesh", "service": "project", "connected": "bridge", "attached": "bridge"}
        for name, network in networks.items():
            docker.start(name, "--label=app=a", "--dns=169.254.1.1", network=network)
        docker("network", "connect", "weavemesh", "connected")
        host.weavemesh("attach", "attached")
        docker.start("other", network="bridge")
        containers = [docker.namespace(name) for name in networks]
        wait_until(lambda: not any(pod.answers(NEIGHBOUR, seconds=0.3) for pod in containers), what="the policy")
        chain = "chain in { type filter hook prerouting priority 0; icmp type echo-request counter; }"
        neighbour.nft(f"table inet wm_count {{ {chain}; }}")
        with ExitStack() as stack:
            for container, address in product(containers, (NEIGHBOUR, "10.40.0.9")):
                stack.enter_context(running(container.start("ping", "-i0.02", address)))
            if is_hung:
                kill_agent(host)
                host.run("sh", "-c", "kill -STOP $(cat /run/docker.pid)")
            host.weavemesh(command, timeout_s=300)
            host.run("sh", "-c", "kill -CONT $(cat /run/docker.pid)")
            assert docker.namespace("other").reaches(NEIGHBOUR, 82)
            assert not any(container.answers(NEIGHBOUR, seconds=0.1) for container in containers)
            if command == "down":
                host.weavemesh("up")
                wait_until(lambda: all(resolve(host, name) for name in networks), what="their names")
                wait_until(lambda: all(map(is_connected, containers)), what="the allowed connections")
                wait_until_well(host)
            assert "packets 0 " in neighbour.nft("list table inet wm_count")
        if command == "reset":
            host.weavemesh("up")
            assert "cut off" in wait_for_code(host, "container-cut-off")["sentence"]


@pytest.mark.long
def test_containers_that_outlive_dockerd_are_cut_off(machines):
    host, _ = machines
    with dockerd(host, "--live-restore") as docker:
        host.weavemesh("up")
        docker.start("web")
        container = docker.namespace("web")
        docker.stop_daemon()
    assert container.answers(NEIGHBOUR)
    host.weavemesh("down")
    assert not container.answers(NEIGHBOUR, seconds=0.5)
    host.weavemesh("up")
    with dockerd(host, "--live-restore") as docker:
        wait_until(lambda: is_connected(container) and resolve(host, "web"), what="the connection")
        assert container.answers("10.32.0.1")
        docker("rm", "-f", "web")


@pytest.mark.long
@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_the_service_sets_the_policy_from_its_sandbox(variant):
    with systemd_machine("host") as host:
        share_secret(host)
        choose_iptables(host, variant)
        host.run("systemctl", "start", "weavemesh")
        with dockerd(host, "--exec-opt=native.cgroupdriver=cgroupfs") as docker:
            docker.wait_for_network()
            assert policies(host) == ["DROP", "ACCEPT"]
            wait_until_well(host)


def is_connected(container):
    with suppress(OSError):
        return container.reaches(NEIGHBOUR, 81, seconds=2)
