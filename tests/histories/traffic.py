"""Sends real packets between all ends, answers them, and watches the wire between the hosts.

Each pair of ends has a UDP flow with fixed ports, and opens new TCP connections. Both continue during the steps.
A round sends all probes at once, to find out whether the mesh has settled.
"""

import selectors
import socket
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_address
from itertools import cycle, islice
from random import Random
from typing import NamedTuple

import dns.name

from tests.histories.model import OFFICE_NAME, PORT, RESOLVER, SIGNED_NAME, End
from tests.toolkit.lab import wait_until

BURST, BURST_INTERVAL_S = 12, 0.01
"""A sweep sends one packet of each UDP flow. Its small bursts leave no long gap in which a leak could hide."""
SWEEPS_PER_CYCLE = 5
"""To save CPU time, each TCP connection and each UDP reply is requested only once in a cycle."""
DENSE_INTERVAL_S, DENSE_AFTER_S = 0.003, 0.5
"""The pause between dense bursts, and how long they go on after an event. The sweeps see any longer leak."""
RESEND_S = 0.4
"""A round repeats its UDP packets after this time. It waits at least as long for packets that must not arrive."""
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_IP_FREEBIND, _SO_RCVBUFFORCE = 15, 33
_ALL_PROTOCOLS, _IPV4, _IPV6 = 3, 0x0800, 0x86DD
_OUTSIDER_TTL, _DEFAULT_TTL, _HOST_TTL = 32, 64, 128
"""The TTL shows who has sent a packet on the wire, even after source NAT."""
_TTL_OPTIONS = {4: (socket.IPPROTO_IP, socket.IP_TTL), 6: (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS)}


class Probe(NamedTuple):
    client: End
    server: End
    address: object
    protocol: str

    def __str__(self):
        return f"{self.client.name} → {self.server.name} ({self.address}) {self.protocol}"

    @property
    def key(self):
        """Identifies the probe even if a step gives its ends new addresses."""
        return self.client.name, self.server.name, self.address.version, self.protocol


class Plaintext(NamedTuple):
    """A probe or a reply that was seen on the wire."""

    machine: str
    destination: object
    is_own: bool
    """Whether it comes from the host itself, or from one of its containers outside the mesh."""

    def __str__(self):
        whose = "its own" if self.is_own else "forwarded"
        return f"{self.machine} sends {whose} packets for {self.destination} unencrypted"


@dataclass
class Round:
    """What has happened to the probes of one round, or of one step."""

    arrived: set = field(default_factory=set)
    answered: set = field(default_factory=set)
    plaintext: set = field(default_factory=set)
    public_queries: set = field(default_factory=set)
    """The mesh file's names for which the public resolver was queried, each with the host that did so."""


def probes_between(ends):
    def is_of_interest(client, server):
        if "vpn" in (client.kind, server.kind):
            is_nearby = server.kind in ("on-link", "office") or (server.host == client.host and server is not client)
            is_routed = server.kind not in ("gateway", "neighbor", "bridged", "unattached")
            return client.kind == "on-link" or (client.kind == "vpn" and is_nearby and is_routed)
        if server.kind in ("on-link", "removed", "private", "unattached"):
            # Only Docker's own rules protect its default bridge.
            return (client.kind, server.kind) == ("on-link", "private")
        if client.kind == "on-link":
            return server.in_mesh and server.host == "host1"
        if client.kind == "unattached":
            return server.in_mesh
        if "bridged" in (client.kind, server.kind):
            # Docker decides what else a container outside the mesh reaches.
            return server.kind == "outside" or (client.kind == "host" and client.host == server.host)
        if client.in_mesh:
            return client is not server
        return client.kind in ("office", "outside", "removed") and server.in_mesh

    return [
        Probe(client, server, address, protocol)
        for client in ends
        for server in ends
        for address in server.addresses
        for protocol in ("tcp", "udp")
        if is_of_interest(client, server) and any(own.version == address.version for own in client.addresses)
    ]


def _socket_of(end, address, kind, *, is_client):
    new = socket.socket(_FAMILIES[address.version], kind)
    if end.kind in ("host", "gateway", "bridged", "unattached"):
        new.setsockopt(*_TTL_OPTIONS[address.version], _HOST_TTL)
    elif is_client and not end.in_mesh:
        new.setsockopt(*_TTL_OPTIONS[address.version], _OUTSIDER_TTL)
    return new


class Traffic:
    """A context manager. One thread serves the sockets of all ends, and another keeps sending."""

    def __init__(self, switch):
        self.probes = []
        self._selector, self._lock, self._stop = selectors.DefaultSelector(), threading.Lock(), threading.Event()
        self._sockets, self._flows = {}, {}
        self._round, self._number = Round(), 0
        self._step, self._step_began = Round(), 0
        # A datagram carries the number of its round, and its probe's index in a list that only grows.
        self._indexed, self._datagram_probes = [], []
        self._sweeps = 0
        self._tap = switch.call(
            lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ALL_PROTOCOLS))
        )
        self._tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 25)
        self._switch = switch

    def __enter__(self):
        # Python names the interface of a captured packet in the namespace of the thread that reads it.
        self._thread = threading.Thread(target=self._switch.call, args=(self._serve,))
        self._register(self._tap, self._on_wire)
        self._sender = threading.Thread(target=self._keep_sending)
        self._thread.start()
        self._sender.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._sender.join()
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
            flows = [probe for probe in self.probes if probe.protocol == "udp"]
            Random(0).shuffle(flows)
            self._datagram_probes = [
                (index, probe, self._flows[probe.client, probe.address.version], (str(probe.address), PORT))
                for index, probe in enumerate(flows, start=len(self._indexed))
            ]
            self._indexed += flows

    def begin_step(self):
        """Start a new record of what passes. Probes that were sent earlier do not count."""
        with self._lock:
            self._number += 1
            self._step, self._step_began = Round(), self._number

    def during_step(self):
        """Return what has happened since `begin_step`."""
        with self._lock:
            return Round(**{name: set(seen) for name, seen in vars(self._step).items()})

    def wait_for_cycle(self):
        """Wait until every probe has been sent again."""
        wanted = self._sweeps + SWEEPS_PER_CYCLE + 1
        wait_until(lambda: self._sweeps >= wanted, what="a cycle of probes")

    @contextmanager
    def sending_densely(self, probes, *, burst=None):
        """Also send the UDP flows among these probes every few milliseconds: all at once, or `burst` in turn."""
        entries, done = [entry for entry in self._datagram_probes if entry[1] in probes], threading.Event()

        def send():
            turns = cycle(entries)
            while not done.wait(DENSE_INTERVAL_S):
                self._send(islice(turns, burst or len(entries)), wants_reply=False)

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield
            time.sleep(DENSE_AFTER_S)
        finally:
            done.set()
            sender.join()

    def send_round(self, expected, *, seconds):
        """Send all probes. Return when the `expected` ones are answered, or after `seconds`."""
        with self._lock:
            self._round, self._number = Round(), self._number + 1
        with ExitStack() as connections:
            for client in {probe.client for probe in self.probes}:
                self._places[client.name].call(partial(self._connect, client, connections))
            deadline = time.monotonic() + seconds
            while True:
                self._send(entry for entry in self._datagram_probes if entry[1] not in self._round.answered)
                time.sleep(RESEND_S)
                with self._lock:
                    if expected <= self._round.answered or time.monotonic() > deadline:
                        finished, self._round = self._round, Round()
                        return finished

    def _open(self, end):
        sockets = ExitStack()

        def opened(address, kind, handler, *, is_client=False):
            new = _socket_of(end, address, kind, is_client=is_client)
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
            self._flows[end, address.version] = opened(address, socket.SOCK_DGRAM, self._on_reply, is_client=True)
        return sockets

    def _connect(self, client, connections):
        for probe in self.probes:
            if probe.client is client and probe.protocol == "tcp":
                connection = _socket_of(client, probe.address, socket.SOCK_STREAM, is_client=True)
                connection.setblocking(False)
                number = self._number
                connection.connect_ex((str(probe.address), PORT))
                with self._lock:
                    self._register(connection, partial(self._on_greeting, probe, number))
                connections.callback(self._close_from_outside, connection)

    def _send(self, entries, *, wants_reply=True):
        with self._lock:
            for index, _, flow, destination in entries:
                with suppress(OSError):
                    flow.sendto(f"{self._number} {index} {wants_reply:d}".encode(), destination)

    def _keep_sending(self):
        while not self._stop.wait(BURST_INTERVAL_S):
            with ExitStack() as connections:
                clients = list(dict.fromkeys(probe.client for probe in self.probes))
                for sweep in range(SWEEPS_PER_CYCLE):
                    for client in clients[sweep::SWEEPS_PER_CYCLE]:
                        # The step may have removed the client's namespace.
                        with suppress(OSError, KeyError):
                            self._places[client.name].call(partial(self._connect, client, connections))
                    for first in range(0, len(self._datagram_probes), BURST):
                        self._send(self._datagram_probes[first : first + BURST], wants_reply=sweep == 0)
                        self._stop.wait(BURST_INTERVAL_S)
                    self._sweeps += 1

    def _serve(self):
        while not self._stop.is_set():
            for key, _ in self._selector.select(timeout=0.1):
                with self._lock, suppress(OSError):
                    key.data(key.fileobj)

    def _record(self, probe, number, *, is_answered):
        if number >= self._step_began:
            self._step.arrived.add(probe)
        if number == self._number:
            self._round.arrived.add(probe)
            if is_answered:
                self._round.answered.add(probe)

    def _on_datagram(self, end, server):
        datagram, source = server.recvfrom(100)
        number, index, wants_reply = map(int, datagram.split())
        if self._indexed[index].server == end:
            self._record(self._indexed[index], number, is_answered=False)
            if wants_reply:
                server.sendto(datagram, source)

    def _on_reply(self, flow):
        number, index, _ = map(int, flow.recv(100).split())
        self._record(self._indexed[index], number, is_answered=True)

    def _on_connection(self, end, listener):
        with listener.accept()[0] as connection:
            connection.send(end.name.encode())

    def _on_greeting(self, probe, number, connection):
        try:
            if connection.recv(100) == probe.server.name.encode():
                self._record(probe, number, is_answered=True)
        finally:
            self._close(connection)

    def _on_wire(self, tap):
        packet, (machine, kind, direction, *_) = tap.recvfrom(100)
        if direction == socket.PACKET_OUTGOING or kind not in (_IPV4, _IPV6):
            return
        protocol, ttl, destination, payload = (
            (packet[9], packet[8], packet[16:20], packet[20:])
            if kind == _IPV4
            else (packet[6], packet[7], packet[24:40], packet[40:])
        )
        # An outsider's packet was never encrypted, so a host that sends it back to the wire reveals nothing.
        if protocol not in (socket.IPPROTO_TCP, socket.IPPROTO_UDP) or ttl <= _OUTSIDER_TTL:
            return
        if PORT.to_bytes(2) in (payload[:2], payload[2:4]):
            # The kernel sends some resets without a socket. They have the default TTL, which forwarding would lower.
            seen = Plaintext(machine, ip_address(destination), is_own=ttl >= _DEFAULT_TTL)
            self._round.plaintext.add(seen)
            self._step.plaintext.add(seen)
        elif destination == RESOLVER.packed:
            names = (name for name in (SIGNED_NAME, OFFICE_NAME) if dns.name.from_text(name).to_wire() in payload)
            self._step.public_queries.update((name, machine) for name in names)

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
