"""A resolver whose answers follow from the name, a client for it, and a network in which its addresses exist.

`python -m tests.toolkit.changing_dns ADDRESS…` runs the resolver. It knows all names below example.com and example.org
whose first label begins with a number: `7.example.com` has the addresses `address(7)` and `address(7, 6)`. Words after
the number change the answer, as in `7-alias-many.example.com`:

- `many`: MANY addresses from this number on; over UDP in fragments
- `next`: another address each time
- `alias`: at the end of two CNAME records
- `cname`: only a CNAME record, which lives for an hour and leads to the same number below example.org
- `stray`: also a record with the next number, for a name that is not in the chain
- `wrongid`, `wrongname`: first a false answer with the next number, with another ID or for `FALSE_NAME`
- `split`: over TCP, in segments of 9 bytes
- `garbage`: the records cannot be read
"""

import itertools
import socket
import struct
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_network

import dns.message

from tests.toolkit.lab import Machine, NetworkNamespace

NETWORKS = {4: ip_network("198.18.0.0/15"), 6: ip_network("2001:db8:1::/64")}
MANY = 300
TTL_S = 5
FALSE_NAME = "false.example.com"
_KINDS = {4: 1, 6: 28}
_counters: dict[str, Iterator[int]] = defaultdict(itertools.count)
"""One for each number. Test files can share a process, and one must not move the addresses of another."""


def address(number: int, version: int = 4) -> str:
    return str(NETWORKS[version][number])


def wire_name(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def question(name: str, version: int = 4, *, ident: int = 1) -> bytes:
    return struct.pack("!6H", ident, 0x0100, 1, 0, 0, 0) + wire_name(name) + struct.pack("!HH", _KINDS[version], 1)


def record(owner: bytes, kind: int, content: bytes, *, ttl_s: int = TTL_S) -> bytes:
    return owner + struct.pack("!HHIH", kind, 1, ttl_s, len(content)) + content


def response(query: bytes, records: list[bytes], *, rcode: int = 0) -> bytes:
    asked = query[12 : query.index(b"\0", 12) + 5]
    return query[:2] + struct.pack("!5H", 0x8180 | rcode, 1, len(records), 0, 0) + asked + b"".join(records)


def responses(query: bytes) -> list[bytes]:
    """All that the resolver sends for a query. The last one is the real answer."""
    end = query.index(b"\0", 12)
    first, *words = query[13 : 13 + query[12]].decode().lower().split("-")
    kind = int.from_bytes(query[end + 1 : end + 3])
    if not first.isdigit() or not query[:end].lower().endswith((b"\7example\3com", b"\7example\3org")):
        return [response(query, [], rcode=3)]
    if "cname" in words:
        return [response(query, [record(b"\xc0\x0c", 5, wire_name(f"{first}.example.org"), ttl_s=3600)])]
    version = 6 if kind == _KINDS[6] else 4
    number, owner = int(first) + (next(_counters[first]) if "next" in words else 0), b"\xc0\x0c"

    def at(owner: bytes, offset: int) -> bytes:
        return record(owner, _KINDS[version], NETWORKS[version][number + offset].packed)

    false, records = [], []
    if "wrongid" in words:
        false.append(response(bytes([query[0] ^ 1]) + query[1:], [at(owner, 1)]))
    if "wrongname" in words:
        false.append(response(query[:2] + question(FALSE_NAME, version)[2:], [at(owner, 1)]))
    if "stray" in words:
        records.append(at(wire_name(FALSE_NAME), 1))
    for alias in map(wire_name, ("a.cdn.example.net", "b.cdn.example.net") if "alias" in words else ()):
        records.append(record(owner, 5, alias))
        owner = alias
    records += [at(owner, offset) for offset in range(MANY if "many" in words else 1)]
    return [*false, response(query, [b"\xff" * 20] if "garbage" in words else records)]


def _serve_datagrams(server: socket.socket) -> None:
    with suppress(OSError):
        while (received := server.recvfrom(4096))[0]:
            for message in responses(received[0]):
                server.sendto(message, received[1])


def _serve_connections(server: socket.socket) -> None:
    with suppress(OSError):
        while True:
            threading.Thread(target=_converse, args=(server.accept()[0],), daemon=True).start()


def _converse(connection: socket.socket) -> None:
    """Questions that come together are answered in one write."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    received = b""
    with connection, suppress(OSError):
        while content := connection.recv(4096):
            received, sent = received + content, b""
            while len(received) >= (end := 2 + int.from_bytes(received[:2])):
                sent += with_length(responses(received[2:end])[-1])
                received = received[end:]
            size = 9 if b"-split" in sent else 1 << 20
            for start in range(0, len(sent), size):
                connection.sendall(sent[start : start + size])


def with_length(message: bytes) -> bytes:
    return len(message).to_bytes(2) + message


def _socket(peer: str, kind: int) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in peer else socket.AF_INET, kind)


@contextmanager
def resolver(place: NetworkNamespace | None, *addresses: str, port: int = 53) -> Iterator[None]:
    """The resolver, in threads of this process. None: in its own network namespace."""

    def listen(at: str, kind: int) -> socket.socket:
        server = _socket(at, kind)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind((at, port))
        return server

    def end(server: socket.socket) -> None:
        with server, suppress(OSError):
            server.shutdown(socket.SHUT_RDWR)  # wakes its thread

    with ExitStack() as stack:
        for at, kind in itertools.product(addresses, (socket.SOCK_DGRAM, socket.SOCK_STREAM)):
            server = place.call(lambda at=at, kind=kind: listen(at, kind)) if place else listen(at, kind)
            stack.callback(end, server)
            if kind == socket.SOCK_STREAM:
                server.listen()
            serve = _serve_connections if kind == socket.SOCK_STREAM else _serve_datagrams
            threading.Thread(target=serve, args=(server,), daemon=True).start()
        yield


def connect_to_internet(internet: Machine, *hosts: Machine) -> tuple[str, str]:
    """Give the machines of `Lab.lan` IPv6, and let `internet`, the last one, have all addresses of NETWORKS.

    Returns its own addresses. They are the resolvers of the hosts.
    """
    own = f"192.0.2.{len(hosts) + 1}", f"2001:db8::{len(hosts) + 1}"
    for number, machine in enumerate((*hosts, internet), start=1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    for network, router in zip(NETWORKS.values(), own, strict=True):
        internet.ip("route", "add", "local", str(network), "dev", "lo")
        for host in hosts:
            host.ip("route", "add", str(network), "via", router)
    for host in hosts:
        set_resolvers(host, *own)
    return own


def set_resolvers(host: Machine, *addresses: str) -> None:
    host.run("rm", "-f", "/etc/resolv.conf")
    host.write_file("/etc/resolv.conf", "".join(f"nameserver {at}\n" for at in addresses), mode=0o644)


# The client. It works in the network namespace of the calling thread.


def connected(server: str, *, tcp: bool = False, seconds: float = 30) -> socket.socket:
    client = _socket(server, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM)
    client.settimeout(seconds)
    client.connect((server, 53))
    return client


def receive(client: socket.socket) -> bytes:
    """The next message."""
    if client.type == socket.SOCK_DGRAM:
        return client.recv(65535)
    received = b""
    while missing := 2 + int.from_bytes(received[:2]) * (len(received) >= 2) - len(received):
        if not (content := client.recv(missing)):
            raise EOFError
        received += content
    return received[2:]


def exchange(client: socket.socket, query: bytes) -> bytes:
    """The response to this query. Others are skipped, as clients do."""
    client.sendall(query if client.type == socket.SOCK_DGRAM else with_length(query))
    while (message := receive(client))[:2] != query[:2] or message[12 : len(query)] != query[12:]:
        pass
    return message


def look_up(server: str, name: str, version: int = 4, *, tcp: bool = False, seconds: float = 30) -> bytes:
    """One question, which is not repeated."""
    with connected(server, tcp=tcp, seconds=seconds) as client:
        return exchange(client, question(name, version))


def addresses_in(message: bytes) -> list[str]:
    rrsets = dns.message.from_wire(message).answer
    return [item.address for rrset in rrsets if rrset.rdtype in _KINDS.values() for item in rrset]


def first_packet_passes(target: str, *, seconds: float = 0.9) -> bool:
    """Whether the first SYN is answered; TCP sends the second after 1 s. No program takes part, so it needs no time."""
    with _socket(target, socket.SOCK_STREAM) as client:
        client.settimeout(seconds)
        try:
            client.connect((target, 443))
        except ConnectionRefusedError:
            return True
        except TimeoutError:
            return False
    return True


if __name__ == "__main__":
    with resolver(None, *sys.argv[1:]):
        time.sleep(1e9)
