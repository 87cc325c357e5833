"""Sends real packets between all ends, answers them, and watches the wire between the hosts.

Each pair of ends has a UDP flow with fixed ports, which keeps running during the steps. Each round also opens a new
TCP connection for each pair.
"""

import selectors
import socket
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from typing import NamedTuple

from tests.histories.model import PORT, End

FLOW_INTERVAL_S = 1.0
RESEND_S = 0.4
"""A round repeats its UDP packets after this time. It waits at least as long for packets that must not arrive."""
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_IP_FREEBIND = 15
_ALL_PROTOCOLS, _IPV4, _IPV6 = 3, 0x0800, 0x86DD


class Probe(NamedTuple):
    client: End
    server: End
    address: object
    protocol: str

    def __str__(self):
        return f"{self.client.name} → {self.server.name} ({self.address}) {self.protocol}"


@dataclass
class Round:
    """What has happened to the probes of one round."""

    arrived: set = field(default_factory=set)
    answered: set = field(default_factory=set)
    plaintext: set = field(default_factory=set)
    """The probes and replies that were seen on the wire, each as the sending machine and the destination."""


def probes_between(ends):
    def is_of_interest(client, server):
        if "bridged" in (client.kind, server.kind):
            # Docker decides what else a container outside the mesh reaches.
            return server.kind == "outside" or (client.kind == "host" and client.host == server.host)
        if client.in_mesh:
            return client is not server
        return client.kind in ("office", "outside") and server.in_mesh

    return [
        Probe(client, server, address, protocol)
        for client in ends
        for server in ends
        for address in server.addresses
        for protocol in ("tcp", "udp")
        if is_of_interest(client, server) and any(own.version == address.version for own in client.addresses)
    ]


class Traffic:
    """A context manager. One thread serves the sockets of all ends."""

    def __init__(self, switch):
        self.probes = []
        self._selector, self._lock, self._stop = selectors.DefaultSelector(), threading.Lock(), threading.Event()
        self._sockets, self._flows = {}, {}
        self._round, self._number = Round(), 0
        self._tap = switch.call(
            lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ALL_PROTOCOLS))
        )
        self._tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self._switch = switch

    def __enter__(self):
        # Python names the interface of a captured packet in the namespace of the thread that reads it.
        self._thread = threading.Thread(target=self._switch.call, args=(self._serve,))
        self._register(self._tap, self._on_wire)
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            self._close(key.fileobj)
        self._selector.close()

    def follow(self, ends, places):
        """Open the sockets of new ends, and close those of ends that are gone."""
        wanted = {(end, places[end.name].netns.stat().st_ino): places[end.name] for end in ends}
        with self._lock:
            for key in self._sockets.keys() - wanted.keys():
                self._sockets.pop(key).close()
            for key in wanted.keys() - self._sockets.keys():
                self._sockets[key] = wanted[key].call(partial(self._open, key[0]))
            self.probes, self._places = probes_between(ends), dict(places)
            self._number += 1

    def send_round(self, expected, *, seconds):
        """Send all probes. Return when the `expected` ones are answered, or after `seconds`."""
        with self._lock:
            self._round, self._number = Round(), self._number + 1
        with ExitStack() as connections:
            for client in {probe.client for probe in self.probes}:
                self._places[client.name].call(partial(self._connect, client, connections))
            deadline = time.monotonic() + seconds
            while True:
                self._send_flows()
                time.sleep(RESEND_S)
                with self._lock:
                    if expected <= self._round.answered or time.monotonic() > deadline:
                        finished, self._round = self._round, Round()
                        return finished

    def _open(self, end):
        sockets = ExitStack()

        def opened(address, kind, handler):
            new = socket.socket(_FAMILIES[address.version], kind)
            new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            new.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            self._register(new, handler)
            sockets.callback(self._close, new)
            return new

        for address in end.addresses:
            opened(address, socket.SOCK_DGRAM, partial(self._on_datagram, end)).bind((str(address), PORT))
            listener = opened(address, socket.SOCK_STREAM, partial(self._on_connection, end))
            listener.bind((str(address), PORT))
            listener.listen(1024)
            self._flows[end, address.version] = opened(address, socket.SOCK_DGRAM, self._on_reply)
        return sockets

    def _connect(self, client, connections):
        for probe in self.probes:
            if probe.client is client and probe.protocol == "tcp":
                connection = socket.socket(_FAMILIES[probe.address.version])
                connection.setblocking(False)
                connection.connect_ex((str(probe.address), PORT))
                with self._lock:
                    self._register(connection, partial(self._on_greeting, probe, self._round))
                connections.callback(self._close_from_outside, connection)

    def _send_flows(self):
        for index, probe in enumerate(self.probes):
            if probe.protocol == "udp" and probe not in self._round.answered:
                with self._lock, suppress(OSError):
                    flow = self._flows[probe.client, probe.address.version]
                    flow.sendto(f"{self._number} {index}".encode(), (str(probe.address), PORT))

    def _serve(self):
        due = 0
        while not self._stop.is_set():
            for key, _ in self._selector.select(timeout=0.1):
                with self._lock, suppress(OSError):
                    key.data(key.fileobj)
            if time.monotonic() > due:
                self._send_flows()
                due = time.monotonic() + FLOW_INTERVAL_S

    def _probe_of(self, datagram):
        number, index = map(int, datagram.split())
        return self.probes[index] if number == self._number and index < len(self.probes) else None

    def _on_datagram(self, end, server):
        datagram, source = server.recvfrom(100)
        if (probe := self._probe_of(datagram)) and probe.server == end:
            self._round.arrived.add(probe)
            server.sendto(datagram, source)

    def _on_reply(self, flow):
        if probe := self._probe_of(flow.recv(100)):
            self._round.answered.add(probe)

    def _on_connection(self, end, listener):
        with listener.accept()[0] as connection:
            connection.send(end.name.encode())

    def _on_greeting(self, probe, current, connection):
        try:
            if connection.recv(100) == probe.server.name.encode():
                current.arrived.add(probe)
                current.answered.add(probe)
        finally:
            self._close(connection)

    def _on_wire(self, tap):
        packet, (port, kind, direction, *_) = tap.recvfrom(100)
        if direction == socket.PACKET_OUTGOING or kind not in (_IPV4, _IPV6):
            return
        protocol, destination, ports = (
            (packet[9], packet[16:20], packet[20:24]) if kind == _IPV4 else (packet[6], packet[24:40], packet[40:44])
        )
        if protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP) and PORT.to_bytes(2) in (ports[:2], ports[2:]):
            self._round.plaintext.add((port, ip_address(destination)))

    def _register(self, new, handler):
        new.setblocking(False)
        self._selector.register(new, selectors.EVENT_READ, handler)

    def _close(self, old):
        if old.fileno() >= 0:
            self._selector.unregister(old)
            old.close()

    def _close_from_outside(self, old):
        with self._lock:
            self._close(old)
