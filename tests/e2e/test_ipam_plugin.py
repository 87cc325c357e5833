"""Debian's plugins with addresses of weavemesh-ipam: their containers are in the mesh, or they are refused."""

import json
import socket
from functools import partial

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.containerd import prepare_plugins
from tests.toolkit.lab import wait_until
from tests.toolkit.libcni import CniFailed, Libcni
from tests.toolkit.small_kernel import leave_out

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

IPAM = {"type": "weavemesh-ipam"}
PTP = {"type": "ptp"}


def bridge(name, **settings):
    return {"type": "bridge", "bridge": name, "isGateway": True, **settings}


@pytest.fixture
def host(pair):
    prepare_plugins(pair[0])
    pair[0].weavemesh("up")
    pair[0].weavemesh("cni", "install")
    return pair[0]


def add(host, name, plugin, *, arguments=""):
    pod = host.add_netns(name)
    cni = Libcni(host, [{"ipam": IPAM, **plugin}], version="0.4.0")
    pod.result = cni.add(name, f"/run/netns/{name}", arguments=arguments)
    cni.check(name)
    return pod


def assert_connected(client, server):
    """The server sees the client's own addresses, on which network policies rely."""
    for family, source, target in (
        (socket.AF_INET, client.ipv4, server.ipv4),
        (socket.AF_INET6, client.ipv6, server.ipv6),
    ):
        wait_until(partial(client.answers, str(target), seconds=1), what=f"{client.name} to reach {target}")
        with (
            server.call(partial(socket.create_server, ("", 0), family=family)) as listener,
            client.call(partial(socket.create_connection, (str(target), listener.getsockname()[1]), 60)),
        ):
            connection, seen = listener.accept()
            connection.close()
        assert seen[0] == str(source)


def containers(host):
    return {entry["ident"].split("/")[1] for entry in json.loads(host.weavemesh("ps", "--json").stdout)}


@pytest.mark.long
def test_several_networks_work_while_the_blocks_of_the_host_change(host, pair):
    pods = [add(host, "alone", bridge("wmbr0", isDefaultGateway=True)), add(host, "alone-ptp", PTP)]
    assert "default via" in pods[0].run("ip", "-6", "route").stdout
    pair[1].weavemesh("up", "192.0.2.1")
    far, near = pair[1].add_pod("far"), host.add_pod("near")
    pods += [
        add(host, "later", bridge("wmbr0")),
        add(host, "second", bridge("wmbr1")),
        add(host, "other-block", bridge("wmbr1"), arguments=f"IgnoreUnknown=1;IP={far.ipv4 + 600}"),
        add(host, "other-block-ptp", PTP, arguments=f"IgnoreUnknown=1;IP={far.ipv4 + 601}"),
        add(host, "masq", bridge("wmbr2", isDefaultGateway=True, ipMasq=True, hairpinMode=True)),
        add(host, "masq-ptp", {**PTP, "ipMasq": True}),
    ]
    # Without its tunnel, a packet for the other host must find no way into a bridge.
    for family, address in (("-4", far.ipv4), ("-6", far.ipv6)):
        assert "wmbr" not in host.ip(family, "route", "show", "match", str(address))
    for number, pod in enumerate(pods):
        for server in (far, near, pods[number - 1]):
            assert_connected(pod, server)
    wait_until_well(host)
    host.weavemesh("down")
    host.weavemesh("up")
    for pod in pods:
        assert_connected(far, pod)

    for number, routes in enumerate((["10.32.0.0/12"], ["0.0.0.0/0"], ["10.32.0.0/12", "0.0.0.0/0", "10.32.0.0/12"])):
        pod = add(host, f"routed{number}", bridge("wmbr3", ipam={**IPAM, "routes": [{"dst": dst} for dst in routes]}))
        for client, server in ((pod, far), (pod, near), (near, pod)):
            assert_connected(client, server)
    host.restart_agent()


@pytest.mark.long
def test_addresses_of_ended_containers_are_released_without_del_or_gc(host):
    add(host, "ptp", PTP)
    pods = {name: add(host, name, bridge("wmbr0")) for name in ("renamed", "first", "second")}
    host.ip("link", "set", pods["renamed"].result["interfaces"][1]["name"], "down")
    host.ip("link", "set", pods["renamed"].result["interfaces"][1]["name"], "name", "wmrenamed")
    host.ip("netns", "del", "first")
    wait_until(lambda: "first" not in containers(host), what="the release of the address")
    host.weavemesh("stop")
    for name in ("second", "ptp"):
        host.ip("netns", "del", name)
    host.weavemesh("up")
    wait_until(lambda: containers(host) == {"renamed"}, what="the release of the addresses")
    wait_until(lambda: not host.ip("route", "show", str(pods["second"].ipv4)), what="the removal of the route")


def test_what_cannot_work_is_refused_with_a_remedy(host):
    host.ip("link", "add", "wmlan", "up", "type", "bridge")
    host.ip("route", "add", "default", "dev", "wmlan")
    remedies = {
        "use bridge or ptp": {"type": "macvlan", "master": "eth0"},
        "isGateway": bridge("wmbr0", isGateway=False),
        "only for containers": bridge("wmlan"),
        "remove ipam.gateway": {**PTP, "ipam": {**IPAM, "gateway": "192.0.2.1"}},
    }
    for number, (remedy, plugin) in enumerate(remedies.items()):
        with pytest.raises(CniFailed, match=remedy):
            add(host, f"c{number}", plugin)
    assert containers(host) == set()


@pytest.mark.long
def test_a_host_without_ipv6_gives_only_ipv4(host):
    host.run("sysctl", "-w", "net.ipv6.conf.default.disable_ipv6=1")
    for name, plugin in (("bridge", bridge("wmbr0", isDefaultGateway=True)), ("ptp", PTP)):
        pod = add(host, name, plugin)
        (address,) = pod.result["ips"]
        wait_until(partial(pod.answers, address["gateway"], seconds=1), what="the gateway")


@pytest.mark.long
def test_without_fib_they_are_connected_and_cannot_send_as_other_pods(host, tmp_path):
    early = add(host, "early", bridge("wmbr0"))
    host.weavemesh("stop")
    leave_out(host, tmp_path, "fib")
    host.weavemesh("up")
    near, late = host.add_pod("near"), add(host, "late", PTP)
    for pod in (early, late):
        assert_connected(pod, near)
    assert "fib" not in host.nft("list ruleset")

    victim = host.add_pod("victim")
    early.run("ip", "address", "add", f"{victim.ipv6}/128", "dev", "lo")
    with near.call(partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM)) as receiver:
        receiver.bind(("::", 7001))
        receiver.settimeout(60)
        for source in (victim.ipv6, early.ipv6):
            with early.call(partial(socket.socket, socket.AF_INET6, socket.SOCK_DGRAM)) as sender:
                sender.bind((str(source), 0))
                sender.sendto(b"?", (str(near.ipv6), 7001))
        assert receiver.recvfrom(1)[1][0] == str(early.ipv6)
