"""`weavemesh flows` lists each visitor of a published port once, however the port is forwarded."""

import json
import socket

import pytest

from tests.toolkit.containerd import prepare_plugins
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import running, wait_until
from tests.toolkit.libcni import Libcni

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

PLUGINS = [{"type": "weavemesh"}, {"type": "portmap", "capabilities": {"portMappings": True}}]


def visit(client, address, port):
    with client.call(lambda: socket.create_connection((address, port), 60)) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert connection.recv(4) == b"HTTP"


def visitors(host):
    flows = json.loads(host.weavemesh("flows", "--json").stdout)
    return sorted(
        (flow["source_name"] or flow["source"], flow["destination_name"], flow["port"], flow["service"])
        for flow in flows
        for _ in range(flow["connections"])
    )


@pytest.mark.parametrize("has_proxy", [True, False])
def test_each_visitor_is_listed_once(pair, has_proxy):
    host, outside = pair
    for number, machine in enumerate(pair, start=1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    prepare_plugins(host)
    with dockerd(host, f"--userland-proxy={has_proxy}") as docker:
        host.weavemesh("up")
        host.weavemesh("cni", "install")
        docker.wait_for_network()
        docker.start("proxy", "-p", "8080:80")
        docker.start("web")
        proxy, web, pod = docker.namespace("proxy"), docker.namespace("web"), host.add_netns("pod")
        mapping = {"portMappings": [{"hostPort": 8088, "containerPort": 80, "protocol": "tcp"}]}
        Libcni(host, PLUGINS).add("pod", "/run/netns/pod", capabilities=mapping)
        serve = "busybox", "httpd", "-f", "-h", "/run/netns"
        with running(proxy.start(*serve)), running(pod.start(*serve)):
            wait_until(lambda: all(server.run("ss", "-Hltn").stdout for server in (proxy, pod)), what="the servers")
            expected = []
            for server, port in (("proxy", 8080), ("pod", 8088)):
                clients = [(outside, "192.0.2.2", "192.0.2.1"), (host, "127.0.0.1", "127.0.0.1")]
                # Docker's bridge has no IPv6, and forwards nothing between its containers.
                if has_proxy or server == "pod":
                    clients += (outside, "2001:db8::2", "2001:db8::1"), (web, "web", "192.0.2.1")
                for client, name, address in clients:
                    visit(client, address, port)
                    expected.append(
                        (name, server, 80, f"[{address}]:{port}" if ":" in address else f"{address}:{port}")
                    )
            wait_until(lambda: visitors(host) == sorted(expected), what="one flow for each visit")
