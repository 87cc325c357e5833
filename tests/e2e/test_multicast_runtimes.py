"""Programs that name no interface join groups in the mesh, however their container was attached."""

import json
import sys
from contextlib import ExitStack

import pytest

from tests.toolkit.agent import SECRET_FILE, start_mesh, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import PORT, Member, send, wait_until_served
from tests.toolkit.systemd import systemd_machine

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

GROUPS = ("239.1.1.1", "ff05::1234", "ff02::fb")
OTHER_NETWORK = """
ip link add other0 type veth peer name other1; ip link set other0 up; ip link set other1 up
ip address add 172.31.0.2/24 dev other0; ip address add 2001:db8::2/64 dev other0 nodad
ip route add default via 172.31.0.1; ip route add default via 2001:db8::1
"""
JOIN_AT_ONCE = f"""
import socket
member = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("{GROUPS[0]}") + bytes(4))
member.bind(("", {PORT}))
print(member.recv(99).decode())
"""


def assert_takes_part(pod, far):
    """The pod gets the packets of another one, and that one gets the pod's."""
    for sender, receiver in ((far, pod), (pod, far)):
        with ExitStack() as stack:
            wait_until_served(sender, *(stack.enter_context(Member(receiver, group)) for group in GROUPS))


def with_other_network(machine, name):
    pod = machine.add_netns(name)
    pod.run("sh", "-ec", OTHER_NETWORK)
    return pod


def group_routes(pod):
    listed = (pod.run("ip", "-j", family, "route", "show", "table", "all").stdout for family in ("-4", "-6"))
    routes = [route for text in listed for route in json.loads(text)]
    return [
        route for route in routes if route["dst"] in ("224.0.0.0/4", "ff00::/8") and route.get("protocol") != "kernel"
    ]


def restart_without_routes(machine, *pods):
    """As after an agent that was killed before it had set the routes for groups."""
    machine.weavemesh("stop")
    for pod in pods:
        pod.run("sh", "-c", "ip route flush 224.0.0.0/4; ip -6 route flush table local ff00::/8 proto 87")
        assert group_routes(pod) == []
    machine.weavemesh("up")


def wait_for_routes(*pods):
    for pod in pods:
        wait_until(lambda pod=pod: len(group_routes(pod)) >= 2, what=f"the routes in {pod.name}")


def test_attach_and_cni_beside_other_networks_under_the_systemd_unit(lab):
    with systemd_machine("host") as host:
        peer = lab.machine("peer")
        lab.wire(host, "eth0=192.0.2.1/24", peer, "eth0=192.0.2.2/24")
        peer.weavemesh("secret", "--write")
        host.write_file(SECRET_FILE, peer.run("cat", SECRET_FILE).stdout)
        peer.weavemesh("up")
        host.run("systemctl", "enable", "weavemesh")
        host.weavemesh("up", "192.0.2.2")
        far, plain, twice = peer.add_pod("far"), host.add_pod("plain"), host.add_pod("twice")
        twice.cni("ADD", CNI_IFNAME="eth1")
        attached, second = with_other_network(host, "attached"), with_other_network(host, "second")
        bare = host.add_netns("bare")
        second.add()
        for pod in (attached, bare):
            host.weavemesh("attach", pod.name)
        for pod in (attached, second, bare, twice, plain):
            assert_takes_part(pod, far)

        restart_without_routes(host, attached, second, bare)
        wait_for_routes(attached, second, bare)
        for pod in (attached, second, bare):
            assert_takes_part(pod, far)
        assert group_routes(plain) == [], "it needs none"
        wait_until_well(host)


def test_only_containers_of_an_earlier_agent_need_a_tun_device(pair):
    one, other = pair
    start_mesh(one, other)
    one.run("mount", "-t", "tmpfs", "wm", "/dev/net")
    pod, far = with_other_network(one, "pod"), other.add_pod("far")
    one.weavemesh("attach", "pod")
    assert_takes_part(pod, far)
    wait_until_well(one)

    wait_until(lambda: not one.status()["multicast"]["groups"], what="the end of all groups")
    restart_without_routes(one, pod)
    wait_until(lambda: "/dev/net/tun" in one.weavemesh("status", "multicast", check=False).stdout, what="the reason")
    wait_until_well(one)
    with Member(far, GROUPS[0]):
        (problem,) = wait_until(lambda: one.status()["own_problems"], what="a problem, now that there are groups")
    assert problem["code"] == "multicast-route-failed"


def test_containers_of_docker(pair):
    one, other = pair
    with dockerd(one) as docker:
        start_mesh(one, other)
        far = other.add_pod("far")
        docker.wait_for_network()
        program = ("busybox", "chroot", "/host", sys.executable, "-ISc", JOIN_AT_ONCE)
        docker("run", "-d", "--name", "first", "--network", "weavemesh", "-v", "/:/host:ro", IMAGE, *program)
        wait_until(lambda: send(far, GROUPS[0]) and docker("logs", "first").stdout, what="a datagram")

        docker("network", "create", "--ipv6", "--subnet", "2001:db8:1::/64", "project")
        docker.start("plain")
        docker.start("guest", network="project")
        docker("network", "connect", "weavemesh", "guest")
        pods = [docker.namespace(name) for name in ("plain", "guest")]
        wait_for_routes(*pods)
        for pod in pods:
            assert_takes_part(pod, far)

        restart_without_routes(one, *pods)
        wait_for_routes(*pods)
        for pod in pods:
            assert_takes_part(pod, far)

        docker.start("routed", network="bridge")
        routed = docker.namespace("routed")
        routed.run("ip", "route", "add", "224.0.0.0/4", "dev", "eth0")
        docker("network", "connect", "weavemesh", "routed")
        for group in ("224.0.0.251", GROUPS[0]):
            wait_until(lambda group=group: " eth0 " in routed.run("ip", "route", "get", group).stdout, what="its route")
        wait_until_well(one)
