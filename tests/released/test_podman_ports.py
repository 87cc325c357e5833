"""The ports that 0.7.0 published with `portmap` survive the upgrade, and its rules do not."""

import json

import pytest

from tests.toolkit.agent import restart_from, share_secret, wait_until_well
from tests.toolkit.lab import CNI_CONFIG, PROJECT, wait_until
from tests.toolkit.podman import podman_on
from tests.toolkit.port_servers import REFUSED, Servers, ask
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

HOST, HOST6, PORTMAP = "192.0.2.1", "2001:db8::1", "/usr/lib/cni/portmap"
PLUGIN = "/usr/local/libexec/netavark/weavemesh"


def publish_as_runtime(pod, port, *, network, container_id):
    mappings = [{"hostPort": port, "containerPort": 90, "protocol": "tcp"}]
    config = {"name": network, "type": "portmap", "prevResult": pod.result, "runtimeConfig": {"portMappings": mappings}}
    variables = pod.cni_variables("ADD", CNI_CONTAINERID=container_id)
    pod.machine.run(PORTMAP, stdin=json.dumps(CNI_CONFIG | config), env=variables)


def ports_in_iptables(host):
    rules = host.run("sh", "-c", "iptables-save -t nat; ip6tables-save -t nat").stdout
    return {port for port in range(8000, 8010) if f" {port} " in rules}


@pytest.mark.parametrize("old_source", ["0.7.0"], indirect=True)
@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_running_containers_keep_their_ports_and_only_their_rules_go(pair, old_source, backend):
    require(PORTMAP)
    host, outside = pair
    for number, machine in enumerate(pair, 1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    for program in ("iptables", "ip6tables"):
        host.run("update-alternatives", "--set", program, f"/usr/sbin/{program}-{backend}")
    share_secret(host)
    host.environment["PYTHONPATH"] = str(old_source)
    with podman_on(host) as podman, Servers() as servers:
        host.weavemesh("up")
        podman.wait_for_network()
        # Debian 12's portmap loses some ports of a container that has host addresses of both families.
        for name, ports in (
            ("web", ("8000-8001:90-91", "8000:90/udp")),
            ("local", ("127.0.0.1:8002:90",)),
            ("six", ("[::]:8003:90",)),
        ):
            podman.start(name, *(f"--publish={port}" for port in ports))
            servers.listen(podman.namespace(name), 90, 91)
        podman.start("lost", "--publish=8004:90")
        host.run("mount", "--bind", "/bin/true", PLUGIN)
        podman("rm", "--force", "lost", check=False)
        host.run("umount", PLUGIN)
        pod = host.add_netns("pod")
        pod.result = json.loads(pod.cni("ADD", CNI_CONTAINERID="ab" * 32, config={"name": "weavemesh"}).stdout)
        servers.listen(pod, 90)
        publish_as_runtime(pod, 8005, network="weavemesh", container_id="ab" * 32)
        publish_as_runtime(pod, 8006, network="another", container_id="cd" * 32)
        assert ports_in_iptables(host) == set(range(8000, 8007))
        assert ask(outside, HOST6, 8000).server == "web:90"

        for _ in range(2):
            restart_from(host, PROJECT)
            wait_until(lambda: ports_in_iptables(host) == {8005, 8006}, what="the end of Podman's rules")
            for client, address, port, protocol, server in (
                (outside, HOST, 8001, "tcp", "web:91"),
                (outside, HOST, 8000, "udp", "web:90"),
                (host, "127.0.0.1", 8002, "tcp", "local:90"),
                (outside, HOST, 8002, "tcp", REFUSED),
                (outside, HOST6, 8003, "tcp", "six:90"),
                (outside, HOST6, 8000, "tcp", REFUSED),
                (outside, HOST, 8004, "tcp", REFUSED),
                (outside, HOST, 8005, "tcp", "pod:90"),
            ):
                assert ask(client, address, port, protocol).server == server, (address, port, protocol)
        # Only the runtime's pod still has it.
        assert host.run("sysctl", "net.ipv4.conf").stdout.count("route_localnet = 1") == 1
        wait_until_well(host)

        restart_from(host, old_source)
        wait_until(lambda: "weavemesh-published" not in host.nft("list tables"), what="the end of our table")
        podman("network", "reload", "--all")
        assert 8001 in ports_in_iptables(host)
        restart_from(host, PROJECT)
        wait_until(lambda: ports_in_iptables(host) == {8005, 8006}, what="the end of Podman's rules")
        assert ask(outside, HOST, 8001).server == "web:91"
