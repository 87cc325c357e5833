"""The stand-in: a program that answers on the DNS server's UDP sockets while no agent runs.

It knows no rule for names. It repeats the responses that the agent has written down, and treats any other query as the
agent's `Plan` says. It ends when a process connects to its unix socket, and gives that process the UDP sockets.
It then writes its latest forwarded responses to the connection, so that domain rules can allow their addresses.

`standby` runs a copy of this file, after an upgrade may have replaced the package. So the module may import nothing but
the standard library.
"""

import json
import os
import re
import selectors
import socket
import sys
import threading
import time
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from typing import Final, NamedTuple, TypedDict

PROGRAM_FILE: Final = "dns-stand-in.py"
RESPONSES_FILE: Final = "dns-responses"
SOCKET_FILE: Final = "dns.sock"
FILES: Final = PROGRAM_FILE, RESPONSES_FILE, SOCKET_FILE
"""The stand-in's files in the run directory."""

PENDING_MAX: Final = 256
"""Maximum number of one client's queries that wait for a resolver. Each of them takes a thread."""
TIMEOUT_S: Final = 2.0
"""How long the stand-in waits for a resolver before it asks the next one."""
DEVICE_CHECK_S: Final = 5.0
TTL_S_MAX: Final = 5
"""Upper limit for TTLs. A client that caches must soon ask the agent, which may respond otherwise, and which allows the
addresses for domain rules.
"""
FORWARDED_MAX, FORWARDED_S = 4096, 300.0
"""Maximum number and age of the forwarded responses that the next agent gets."""

_SO_DETACH_FILTER: Final = 27
_SERVFAIL, _REFUSED = 2, 5
_TRUNCATED: Final = 0x02
_PAYLOAD_BYTES: Final = 1232
_OPT: Final = 41
_POINTER: Final = 0xC0
_QUERY: Final = re.compile(
    # The header is that of a standard query with one question, and at most one additional record.
    rb"..[\0\x01].\0\x01\0{5}[\0\x01]"
    rb"(?P<name>[^\0]{0,254})\0(?P<kind>..)\0\x01"
    # The group leaves out the options of the OPT record.
    rb"(?:(?P<opt>\0\0\x29.{6}).*)?",
    re.DOTALL,
)
_OUR_OPT: Final = bytes.fromhex("00 0029 04d0 00000000 0000")

Servers = Sequence[tuple[str, int]]
Routes = Mapping[str, Servers | None]
"""Maps patterns of names to their resolvers. A query is refused if the list is empty, and withheld if it is None.

A pattern is a name, `*.DOMAIN` for one label below a domain, or `.DOMAIN` for the domain and all names below it.
"""
Key = tuple[str, str, int]
"""A client's address, a lower-case name without the final dot, and a record type."""


class Plan(TypedDict):
    """What the agent tells the stand-in apart from the responses."""

    interface: str
    """The tunnel device. Once it is gone, the stand-in ends."""
    clients: Sequence[str]
    """The networks whose queries are answered. All others are refused."""
    routes: Routes
    containers: Mapping[str, Routes]
    """The address of each container, and the routes that apply only to it."""
    uses_tcp: bool
    """True if the resolvers of the route `.` are asked over TCP."""


class Query(NamedTuple):
    """A parsed query."""

    start: bytes
    """The header and the question."""
    name: str
    kind: int
    opt: bytes
    """The OPT record without its options and their length, or empty."""


def read_query(wire: bytes) -> Query | None:
    """Parse a query. Return None if it is not a standard query for one name."""
    if (match := _QUERY.fullmatch(wire)) is None or bool(match["opt"]) != bool(wire[11]):
        return None
    labels, rest = [], match["name"].lower()
    while rest:
        if rest[0] >= min(len(rest), 64):
            return None
        labels.append(rest[1 : 1 + rest[0]].decode("latin-1"))
        rest = rest[1 + rest[0] :]
    return Query(wire[: match.end("kind") + 2], ".".join(labels), int.from_bytes(match["kind"]), match["opt"] or b"")


def servers_for(plan: Plan, client: str, name: str) -> Servers | None:
    """Return the value of the most specific route for a name."""
    tables = plan["containers"].get(client, {}), plan["routes"]
    labels = name.split(".")
    domains = (".".join(labels[start:]) for start in range(len(labels) + 1))
    patterns = name, f"*.{name.partition('.')[2]}", *(f".{domain}" for domain in domains)
    return next((routes[pattern] for pattern in patterns for routes in tables if pattern in routes), None)


def read_file(path: str) -> tuple[Plan | None, dict[Key, bytes]]:
    """Read the plan and the responses. A later line replaces an earlier one. Raises OSError if the file is missing."""
    plan, responses = None, {}
    # The last line is incomplete if the agent was killed while it wrote.
    with open(path, "rb") as file, suppress(ValueError, TypeError):
        for line in map(json.loads, file):
            if isinstance(line, list):
                client, name, kind, response = line
                responses[client, name, kind] = bytes.fromhex(response)
            else:
                plan = line
    return plan, {key: response for key, response in responses.items() if response}


def response_to(query: Query, stored: bytes) -> bytes:
    """Give a response that has no OPT record the ID, the spelling and the use of EDNS of a query."""
    flags = bytes((stored[2] & 0xFE | query.start[2], stored[3]))
    additionals = int.from_bytes(stored[10:12]) + bool(query.opt)
    header = query.start[:2] + flags + stored[4:10] + additionals.to_bytes(2)
    return header + query.start[12:] + stored[len(query.start) :] + (_OUR_OPT if query.opt else b"")


def with_short_ttls(response: bytes) -> bytes:
    """Lower each TTL to TTL_S_MAX. A malformed response is changed as far as it can be read."""
    changed = bytearray(response)
    with suppress(IndexError):
        at = _after_name(response, 12) + 4
        for _ in range(sum(int.from_bytes(response[count : count + 2]) for count in (6, 8, 10))):
            at = _after_name(response, at)
            kind, ttl_s = int.from_bytes(response[at : at + 2]), int.from_bytes(response[at + 4 : at + 8])
            size = response[at + 8] << 8 | response[at + 9]
            # An OPT record has flags in place of a TTL.
            if kind != _OPT:
                changed[at + 4 : at + 8] = min(ttl_s, TTL_S_MAX).to_bytes(4)
            at += 10 + size
    return bytes(changed)


def _after_name(wire: bytes, at: int) -> int:
    while 0 < wire[at] < _POINTER:
        at += 1 + wire[at]
    return at + (2 if wire[at] else 1)


def _error(query: Query, rcode: int) -> bytes:
    return response_to(query, bytes((0, 0, 0x80, 0x80 | rcode, 0, 1, 0, 0, 0, 0, 0, 0)))


def _ask(server: tuple[str, int], query: Query, *, uses_tcp: bool) -> bytes:
    """Return a resolver's response with the client's ID. Raises OSError if none arrives."""
    # The query loses its options, so that the client gets no cookie (see `cookies`).
    wire = os.urandom(2) + query.start[2:] + (query.opt and query.opt + b"\0\0")
    kind = socket.SOCK_STREAM if uses_tcp else socket.SOCK_DGRAM
    family, *_, address = socket.getaddrinfo(*server, type=kind, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, kind) as client:
        client.settimeout(TIMEOUT_S)
        client.connect(address)
        response = _exchange_over_tcp(client, wire) if uses_tcp else _exchange(client, wire)
    if len(response) > max(512, int.from_bytes(query.opt[3:5])):
        return response_to(query, bytes((0, 0, 0x80 | _TRUNCATED, 0x80, 0, 1, 0, 0, 0, 0, 0, 0)))
    return query.start[:2] + response[2:]


def _exchange(client: socket.socket, wire: bytes) -> bytes:
    client.send(wire)
    while len(response := client.recv(65535)) < 12 or response[:2] != wire[:2]:
        pass
    return response


def _exchange_over_tcp(client: socket.socket, wire: bytes) -> bytes:
    client.sendall(len(wire).to_bytes(2) + wire)
    with client.makefile("rb") as stream:
        size = int.from_bytes(stream.read(2))
        response = stream.read(size)
    if len(response) < max(12, size):
        raise ConnectionError
    return response


class StandIn:
    """Answers queries by a plan and from stored responses."""

    def __init__(self, plan: Plan, responses: Mapping[Key, bytes]) -> None:
        self._plan, self._responses = plan, responses
        self._clients = [IPv4Network(network) for network in plan["clients"]]
        self._slots: defaultdict[str, threading.Semaphore] = defaultdict(lambda: threading.Semaphore(PENDING_MAX))
        self._failing: set[tuple[str, int]] = set()
        self._forwarded: deque[tuple[float, str, bytes]] = deque(maxlen=FORWARDED_MAX)
        """The latest responses of resolvers that have records, each with its time and its client."""

    def serve(self, sockets: Sequence[socket.socket], control: socket.socket) -> bool:
        """Answer until a process connects to `control`, and return True. Return False once the tunnel device is gone.

        `weavemesh down` cannot reach a stand-in whose socket has been deleted, but it removes the device.
        """
        # The sockets have kept their numbers from the agent, which can be too high for select(2).
        selector = selectors.PollSelector()
        for opened in (control, *sockets):
            selector.register(opened, selectors.EVENT_READ, opened)
        while control not in (ready := [key.data for key, _ in selector.select(DEVICE_CHECK_S)]):
            for datagrams in ready:
                with suppress(OSError):
                    self._handle(datagrams, *datagrams.recvfrom(_PAYLOAD_BYTES))
            if not ready and not _exists(self._plan["interface"]):
                return False
        return True

    def _handle(self, datagrams: socket.socket, wire: bytes, source: tuple[str, int]) -> None:
        client = source[0]
        if (query := read_query(wire)) is None:
            return
        if not any(IPv4Address(client) in network for network in self._clients):
            datagrams.sendto(_error(query, _REFUSED), source)
        elif stored := self._responses.get((client, query.name, query.kind)):
            datagrams.sendto(with_short_ttls(response_to(query, stored)), source)
        elif servers := servers_for(self._plan, client, query.name):
            if (slots := self._slots[client]).acquire(blocking=False):
                threading.Thread(target=self._forward, args=(query, servers, datagrams, source, slots)).start()
        # A container retries a withheld query until the agent is back. The host's programs must not be kept waiting.
        elif servers is not None or client not in self._plan["containers"]:
            datagrams.sendto(_error(query, _REFUSED), source)

    def _forward(
        self,
        query: Query,
        servers: Servers,
        datagrams: socket.socket,
        source: tuple[str, int],
        slots: threading.Semaphore,
    ) -> None:
        response = _error(query, _SERVFAIL)
        uses_tcp = self._plan["uses_tcp"] and servers == self._plan["routes"]["."]
        for server in sorted(((host, port) for host, port in servers), key=self._failing.__contains__):
            try:
                response = _ask(server, query, uses_tcp=uses_tcp)
            except OSError:
                self._failing.add(server)
                continue
            self._failing.discard(server)
            if response[3] & 0x0F not in (_SERVFAIL, _REFUSED):
                break
        slots.release()
        response = with_short_ttls(response)
        # The agent goes by the name in the response, so a resolver must not be able to choose it.
        has_question = response[12:].lower().startswith(query.start[12:].lower())
        if has_question and response[6:8] != b"\0\0":
            self._forwarded.append((time.monotonic(), source[0], response[:_PAYLOAD_BYTES]))
        with suppress(OSError):
            datagrams.sendto(response, source)

    def report_forwarded(self, connection: socket.socket) -> None:
        """Write a line for each response that was recently forwarded. No query may be pending."""
        with suppress(OSError):
            for sent_at, client, response in self._forwarded:
                if time.monotonic() < sent_at + FORWARDED_S:
                    connection.sendall(f"{client} {response.hex()}\n".encode())


def _exists(interface: str) -> bool:
    with suppress(OSError):
        return bool(socket.if_nametoindex(interface))
    return False


def main(directory: str, *descriptors: str) -> None:
    """Serve on the inherited descriptors: the unix socket, and then the UDP sockets."""
    control, *sockets = (socket.socket(fileno=int(descriptor)) for descriptor in descriptors)
    plan, responses = read_file(os.path.join(directory, RESPONSES_FILE))
    if plan is None:
        return
    for datagrams in sockets:
        # The agent may have blocked a flooding client for a few seconds.
        with suppress(OSError):
            datagrams.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
    stand_in = StandIn(plan, responses)
    if stand_in.serve(sockets, control):
        connection, _ = control.accept()
        socket.send_fds(connection, [b"\n"], [datagrams.fileno() for datagrams in sockets])
        for thread in threading.enumerate():
            if thread is not threading.current_thread():
                thread.join()
        stand_in.report_forwarded(connection)
        # The connection closes when the process ends.
        connection.detach()
    else:
        for name in FILES:
            os.unlink(os.path.join(directory, name))


if __name__ == "__main__":
    main(*sys.argv[1:])
