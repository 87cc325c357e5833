"""Two hosts with three pods each, and real packets between the pods and the outside: TCP, UDP, SCTP and ICMP.

All sockets belong to this process, which runs on one processor meanwhile. So packets arrive in the order in which they
were sent, and a denied packet needs no time-out: it has not arrived when a later one has.
"""

import os
import socket
import struct
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from errno import ECONNRESET
from functools import partial
from itertools import count, product
from selectors import EVENT_READ, EVENT_WRITE, DefaultSelector
from typing import Final

from tests.toolkit.lab import Lab, Machine
from tests.toolkit.policy_cases import POD_ADDRESSES
from tests.toolkit.policy_clusters import OUTSIDE, PORTS, PROTOCOLS
from tests.toolkit.policy_evaluator import Connection

_POD_NUMBERS: Final = {address: number for number, pair in enumerate(POD_ADDRESSES) for address in pair}
GATEWAY: Final = "169.254.1.1"
"""The address of each host for its pods. As a client, it is the first host."""
_SERVICES: Final = "10.96.0.", "fd96::"
_SERVICE_PORT: Final = 1000
"""The port of a Service is that of the pod behind it plus this number."""

_RESET: Final = struct.pack("ii", 1, 0)
"""For SO_LINGER: a closed connection leaves nothing behind."""
_SCTP: Final = struct.Struct("!HHIIBBHI12x")
"""Ports, verification tag, checksum; type, flags and length of a chunk; the initiate tag and the rest of INIT."""
_INIT: Final = 1
_ABORT: Final = 6
_ECHO_REQUEST: Final = {socket.AF_INET: 8, socket.AF_INET6: 128}

_PROBE: Final = Connection(GATEWAY, POD_ADDRESSES[0][0], "ICMP", None)
_ETH_P_ALL: Final = 3  # linux/if_ether.h

_RESEND_S: Final = 1.0
_ATTEMPTS_MAX: Final = 8
_HOPS_MAX: Final = 5

CONNECTIONS: Final = [
    Connection(client, server, protocol, port)
    for family in (0, 1)
    for ends in [[pair[family] for pair in POD_ADDRESSES] + [*OUTSIDE[2 * family :][:2]]]
    for client, server in product(ends, repeat=2)
    if client in _POD_NUMBERS or server in _POD_NUMBERS
    for protocol, port in [*product(PROTOCOLS, PORTS), ("ICMP", None)]
    if client != server or port is not None  # a pod reaches itself through a Service, and those have ports
]
"""All connections that the lab can try."""


class PolicyLab:
    """The hosts, their pods, and a machine outside."""

    def __init__(self, lab: Lab) -> None:
        self._selector = DefaultSelector()
        self._numbers = count(1)
        """Each attempt has a number, which its packets contain."""
        self._arrived: set[int] = set()
        """The attempts that have reached the server."""
        self._answered: set[int] = set()
        self._steady: dict[str, socket.socket] = {}
        """One UDP socket of each address stays open, so that its connections outlive changes of the rules."""
        self._raw: dict[str, socket.socket] = {}
        self.one, self.two, outside = lab.lan("one", "two", "outside")
        self._machines = dict.fromkeys(OUTSIDE, outside) | {GATEWAY: self.one}
        self._connect_hosts(outside)
        for number, (ipv4, ipv6) in enumerate(POD_ADDRESSES):
            host = self.host_of(ipv4)
            pod = lab.machine(f"pod{number}")
            lab.wire(host, f"wmv{number}", pod, "eth0")
            _connect_pod(host, f"wmv{number}", pod, ipv4, ipv6)
            for service, network in zip(_SERVICES, ("192.0.2.", "2001:db8:1::"), strict=True):
                _ip(outside, f"route add {service}{number + 1} via {network}{number // 3 + 1}")
            self._machines |= {ipv4: pod, ipv6: pod}
        for machine in {*self._machines.values()}:
            machine.run("sysctl", "-qw", "net.ipv4.ping_group_range=0 0")  # ICMP without raw sockets
        for address in (*_POD_NUMBERS, *OUTSIDE):
            self._machines[address].call(partial(self._serve, address))
        assert self.wrong(dict.fromkeys(CONNECTIONS, True)) == [], "without policies, everything passes"

    def host_of(self, pod_address: str) -> Machine:
        return (self.one, self.two)[_POD_NUMBERS[pod_address] // 3]

    def machine_of(self, address: str) -> Machine:
        return self._machines[address]

    def answer_udp(self, machine: Machine, address: str, port: int) -> None:
        """Serve one more port until the lab is closed."""
        machine.call(lambda: self._open(address, socket.SOCK_DGRAM, self._answer, port=port))

    def close(self) -> None:
        for key in [*self._selector.get_map().values()]:
            self._close(key.fileobj)  # type: ignore[arg-type]

    def _connect_hosts(self, outside: Machine) -> None:
        networks = {
            self.one: ("10.32.0.0/18", "fd32::a20:0/114"),
            self.two: ("10.32.64.0/18", "fd32::a20:4000/114"),
            outside: ("198.51.100.0/24", "2001:db8::/64"),
        }
        for number, machine in enumerate(networks, start=1):
            _ip(machine, f"address add 2001:db8:1::{number}/64 dev eth0 nodad")
            for other_number, (ipv4, ipv6) in enumerate(networks.values(), start=1):
                if other_number != number:
                    _ip(machine, f"route add {ipv4} via 192.0.2.{other_number}")
                    _ip(machine, f"route add {ipv6} via 2001:db8:1::{other_number}")
        _ip(outside, *(f"address add {address} dev lo" for address in OUTSIDE))
        for host in (self.one, self.two):
            host.nft(_services())
            # The SCTP packets of this test have no checksum.
            forwarding = "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"
            host.run("sysctl", "-qw", *forwarding, "net.netfilter.nf_conntrack_checksum=0")

    # -- sockets of servers

    def _serve(self, address: str) -> None:
        for port in PORTS:
            self._open(address, socket.SOCK_STREAM, self._accept, port=port).listen(1024)
            self._open(address, socket.SOCK_DGRAM, self._answer, port=port)
        self._raw[address] = self._open(address, socket.SOCK_RAW, self._receive_sctp, protocol=socket.IPPROTO_SCTP)
        self._steady[address] = self._open(address, socket.SOCK_DGRAM, self._receive_answer)

    def _open(
        self,
        address: str,
        kind: int,
        act: Callable[[socket.socket], None],
        *,
        port: int = 0,
        protocol: int = 0,
        events: int = EVENT_READ,
    ) -> socket.socket:
        one = socket.socket(_family(address), kind | socket.SOCK_NONBLOCK, protocol)
        one.bind((address, port))
        self._selector.register(one, events, act)
        return one

    def _close(self, one: socket.socket) -> None:
        self._selector.unregister(one)
        one.close()

    def _accept(self, server: socket.socket) -> None:
        connection, _ = server.accept()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        connection.close()

    def _answer(self, server: socket.socket) -> None:
        data, client = server.recvfrom(64)
        self._arrived.add(int.from_bytes(data))
        server.sendto(data, client)

    def _receive_sctp(self, one: socket.socket) -> None:
        """Answer INIT with ABORT, whose verification tag is the initiate tag (RFC 9260 §8.5.1)."""
        data, (sender, *_) = one.recvfrom(128)
        source, destination, tag, _, chunk, _, _, number = _SCTP.unpack(data[-_SCTP.size :])
        if chunk == _INIT:
            self._arrived.add(number)
            one.sendto(_SCTP.pack(destination, source, number, 0, _ABORT, 0, 20, 0), (sender, 0))
        else:
            self._answered.add(tag)

    def _receive_answer(self, client: socket.socket) -> None:
        self._answered.add(int.from_bytes(client.recv(64)[-4:]))

    # -- clients

    def wrong(self, expected: Mapping[Connection, bool]) -> list[str]:
        """Try these connections. Return those that were not allowed or denied as expected."""
        attempts = {next(self._numbers): connection for connection in expected}
        with self._in_order():
            self._begin({number: one for number, one in attempts.items() if not expected[one]})
            missing = self._reach({number: one for number, one in attempts.items() if expected[one]})
        passed = self._arrived | self._answered
        leaked = [one for number, one in attempts.items() if number in passed and not expected[one]]
        return [*(f"denied: {one}" for one in missing), *(f"allowed: {one}" for one in leaked)]

    def wrong_during(self, change: Callable[[], None], expected: Mapping[Connection, bool]) -> list[str]:
        """Begin these connections again and again while another thread calls `change`. No packet is repeated.

        Return the packets that were not allowed or denied as expected.
        """
        attempts: dict[int, Connection] = {}
        with ThreadPoolExecutor(1) as pool:
            changing = pool.submit(change)
            with self._in_order():
                while not changing.done():
                    some = {next(self._numbers): connection for connection in expected}
                    self._begin(some)
                    attempts |= some
            changing.result()
        passed = self._arrived | self._answered
        lost = [one for number, one in attempts.items() if expected[one] and number not in self._answered]
        leaked = [one for number, one in attempts.items() if not expected[one] and number in passed]
        return [*(f"lost: {one}" for one in lost), *(f"allowed: {one}" for one in leaked)]

    def arriving(self, client: str, server: str, packets: Mapping[str, tuple[int, bytes]]) -> list[str]:
        """Send single packets: for each name, a protocol number and the content. Return the names that arrive."""
        names = {name: f"<{name}>".encode() for name in packets}
        with self._machines[server].call(
            lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(_ETH_P_ALL))
        ) as eth0:
            with self._in_order():
                for name, (protocol, content) in packets.items():
                    with self._machines[client].call(
                        partial(socket.socket, _family(client), socket.SOCK_RAW, protocol)
                    ) as raw:
                        raw.bind((client, 0))
                        raw.sendto(content + names[name], (server, 0))
            arrived = b""
            with suppress(BlockingIOError):
                while True:
                    arrived += eth0.recv(2048)
        return [name for name, content in names.items() if content in arrived]

    @contextmanager
    def _in_order(self) -> Iterator[None]:
        """At the end of the block, all packets that were sent in it have arrived, or never will."""
        processors = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(processors)})
        servers = {*self._selector.get_map()}
        try:
            yield
            for _ in range(_HOPS_MAX):  # on each hop, packets wait behind those that were sent earlier
                assert not self._reach({next(self._numbers): _PROBE}), "a host cannot ping its own pod"
        finally:
            os.sched_setaffinity(0, processors)
            for key in [key for fd, key in self._selector.get_map().items() if fd not in servers]:
                self._close(key.fileobj)  # type: ignore[arg-type]

    def _reach(self, attempts: Mapping[int, Connection]) -> list[Connection]:
        """Begin these connections, and again those that get no answer. Return those that never get one."""
        missing = dict(attempts)
        for _ in range(_ATTEMPTS_MAX):
            self._begin(missing)
            while missing := {number: one for number, one in missing.items() if number not in self._answered}:
                if not self._read(_RESEND_S):
                    break
            else:
                break
        return [*missing.values()]

    def _begin(self, attempts: Mapping[int, Connection]) -> None:
        by_client = defaultdict(list)
        for number, connection in attempts.items():
            by_client[connection.client].append((number, connection))
        for client, some in by_client.items():
            self._machines[client].call(partial(self._begin_from, client, some))
            self._read()

    def _begin_from(self, client: str, attempts: list[tuple[int, Connection]]) -> None:
        """Send the first packet of each connection, in the network of the client."""
        udp = self._open(client, socket.SOCK_DGRAM, self._receive_answer)
        icmp = socket.IPPROTO_ICMPV6 if udp.family == socket.AF_INET6 else socket.IPPROTO_ICMP
        ping = self._open(client, socket.SOCK_DGRAM, self._receive_answer, protocol=icmp)
        for number, connection in attempts:
            server, port = _destination(connection)
            match connection.protocol:
                case "TCP":
                    tcp = self._open(client, socket.SOCK_STREAM, partial(self._finish_tcp, number), events=EVENT_WRITE)
                    tcp.connect_ex((server, port))
                case "UDP":
                    (udp if number % 2 else self._steady[client]).sendto(number.to_bytes(4), (server, port))
                case "SCTP":
                    init = _SCTP.pack(1024 + number % 60000, port, 0, 0, _INIT, 0, 20, number)
                    self._raw[client].sendto(init, (server, 0))
                case _:
                    ping.sendto(bytes([_ECHO_REQUEST[ping.family], *bytes(7)]) + number.to_bytes(4), (server, 0))

    def _finish_tcp(self, number: int, client: socket.socket) -> None:
        if client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) in {
            0,
            ECONNRESET,
        }:  # the server resets each connection
            self._answered.add(number)
        self._close(client)

    def _read(self, timeout_s: float = 0) -> bool:
        """Handle all packets that have arrived. False: there were none."""
        events = self._selector.select(timeout_s)
        while some := self._selector.select(0) if events else []:
            for key, _ in some:
                key.data(key.fileobj)
        return bool(events)


def _family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _destination(connection: Connection) -> tuple[str, int]:
    """Where the client sends to. The second port of each pod is reached through a Service."""
    port = connection.port or 0
    pod = _POD_NUMBERS.get(connection.server)
    if pod is not None and (connection.client == connection.server or port == PORTS[1]):
        return f"{_SERVICES[':' in connection.server]}{pod + 1}", port + _SERVICE_PORT
    return connection.server, port


def _services() -> str:
    """What kube-proxy does: each pod has a Service."""
    to_pods, to_itself = [], []
    for address, pod in _POD_NUMBERS.items():
        family, server = ("ip6", f"[{address}]") if ":" in address else ("ip", address)
        service = f"{_SERVICES[family == 'ip6']}{pod + 1}"
        to_pods += [
            f"{family} daddr {service} {protocol.lower()} dport {port + _SERVICE_PORT} dnat {family} to {server}:{port}"
            for protocol, port in product(PROTOCOLS, PORTS)
        ]
        to_itself.append(f"{family} saddr {address} {family} daddr {address} masquerade")
    chains = {"prerouting priority dstnat": to_pods, "postrouting priority srcnat": to_itself}
    lines = ["table inet services {"]
    for number, (hook, rules) in enumerate(chains.items()):
        lines += [f"chain c{number} {{", f"type nat hook {hook}", *rules, "}"]
    return "\n".join([*lines, "}"])


def _connect_pod(host: Machine, interface: str, pod: Machine, ipv4: str, ipv6: str) -> None:
    _ip(
        host,
        f"address add {GATEWAY}/32 dev {interface}",
        f"address add fe80::1/64 dev {interface} nodad",
        f"route add {ipv4} dev {interface}",
        f"route add {ipv6} dev {interface}",
    )
    _ip(
        pod,
        f"address add {ipv4}/32 dev eth0",
        f"address add {ipv6}/128 dev eth0 nodad",
        f"route add {GATEWAY} dev eth0",
        f"route add default via {GATEWAY}",
        "route add default via fe80::1 dev eth0",
    )


def _ip(machine: Machine, *commands: str) -> None:
    machine.run("ip", "-batch", "-", stdin="\n".join(commands))
