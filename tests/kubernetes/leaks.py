"""Finds packets that nodes send to the other cloud outside the tunnel."""

import json
from collections import Counter
from contextlib import ExitStack
from datetime import datetime
from ipaddress import ip_address, ip_network

import dpkt

from deploy.demo.capture import Capture, judge_frames
from tests.kubernetes.clouds import BRIDGE
from tests.kubernetes.product import NAMESPACE
from tests.toolkit.lab import running
from tests.toolkit.nat import PORT

_API_PORT = 6443
_SNAP_BYTES = 200
"""Enough for a whole connectivity check."""


class Wires:
    """A context manager that captures what the nodes put on their wires, before a router drops or translates it."""

    def __init__(self, cluster, folder):
        self._cluster = cluster
        self._captures = [Capture(cloud.router, BRIDGE, folder, snap_bytes=_SNAP_BYTES) for cloud in cluster.clouds]
        self._stack = ExitStack()
        self._ready_at = {}

    def __enter__(self):
        for capture in self._captures:
            self._stack.enter_context(capture)
        return self

    def __exit__(self, *_):
        self._stack.close()

    def keep_pinging(self, name, place):
        """Ping each node in the other cloud from this node or its pod, so that a short gap shows."""
        for node in self._far_nodes(name):
            self._stack.enter_context(running(place.start("ping", "-nq", "-i0.1", node.address)))

    def note_readiness(self):
        """Note when each agent became ready. Kubernetes rounds that time down to a second."""
        select = ("-l", "app.kubernetes.io/component=agent", "-o", "json")
        for pod in json.loads(self._cluster.kubectl("-n", NAMESPACE, "get", "pods", *select))["items"]:
            (ready,) = [condition for condition in pod["status"]["conditions"] if condition["type"] == "Ready"]
            assert ready["status"] == "True"
            self._ready_at[pod["spec"]["nodeName"]] = (
                datetime.fromisoformat(ready["lastTransitionTime"]).timestamp() + 1
            )

    def leaks(self):
        """End the captures. Return the packets outside the tunnel before each agent's readiness, and those after it."""
        self._stack.close()
        before, after = Counter(), Counter()
        for cloud, capture in zip(self._cluster.clouds, self._captures, strict=True):
            assert capture.packets_lost() == 0
            senders = {_mac(host): host.name for host in cloud.hosts}
            far = self._far_networks(cloud.hosts[0].name)
            for time, frame in capture.timed_frames():
                ethernet = dpkt.ethernet.Ethernet(frame)
                name, packet = senders.get(ethernet.src), ethernet.data
                if name and isinstance(packet, dpkt.ip.IP) and any(ip_address(packet.dst) in one for one in far):
                    counts = before if time < self._ready_at[name] else after
                    counts.update([] if self._is_expected(frame, packet) else [_describe(name, packet)])
        return before, after

    def _far_nodes(self, name):
        cloud = self._cluster.cloud_of(name)
        return [node for node in self._cluster.nodes.values() if self._cluster.cloud_of(node.name) is not cloud]

    def _far_networks(self, name):
        """The private and public addresses of the other cloud."""
        names = [node.name for node in self._far_nodes(name)]
        private = {self._cluster.cloud_of(far).network for far in names}
        return [ip_network(text) for text in {*private, *map(self._cluster.public_address, names)}]

    def _is_expected(self, frame, packet):
        """Checks, WireGuard packets and control links are expected, and so is the API server at its public address."""
        segment = packet.data
        if not isinstance(segment, dpkt.tcp.TCP):
            return not judge_frames([frame], port=PORT).plain
        source, destination = str(ip_address(packet.src)), str(ip_address(packet.dst))
        is_request = (destination, segment.dport) == (self._cluster.public_address("n1"), _API_PORT)
        is_from_api = (source, segment.sport) == (self._cluster.nodes["n1"].address, _API_PORT)
        is_response = is_from_api and destination == self._cluster.public_address("n2")
        return is_request or is_response or PORT in (segment.sport, segment.dport)


def _mac(machine):
    return bytes.fromhex(json.loads(machine.ip("-j", "link", "show", "eth0"))[0]["address"].replace(":", ""))


def _describe(name, packet):
    segment = packet.data
    port = f" port {min(segment.sport, segment.dport)}" if hasattr(segment, "dport") else ""
    return f"{name}: {type(segment).__name__}{port} from {ip_address(packet.src)} to {ip_address(packet.dst)}"
