"""Servers that say who they are and which client they see, to show where a published port leads."""

import selectors
import socket
import threading
from contextlib import suppress
from typing import NamedTuple

REFUSED, SILENT = "refused", "silent"
_KINDS = {
    "tcp": (socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "udp": (socket.SOCK_DGRAM, socket.IPPROTO_UDP),
    "sctp": (socket.SOCK_RAW, socket.IPPROTO_SCTP),
}


class Answer(NamedTuple):
    server: str
    """The server's name and port, as in `web:80`, or else REFUSED or SILENT."""
    client: str = ""


def socket_in(place, address, protocol):
    """Return a socket of this address's family in the network namespace of a machine or pod."""
    return place.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, *_KINDS[protocol]))


def ask(place, address, port, protocol="tcp", *, seconds=20):
    """Send one request from a new socket."""
    with socket_in(place, address, protocol) as client:
        client.settimeout(seconds)
        return exchange(client, (address, port))


def exchange(client, server):
    """Send one request. A UDP socket can do so again, and keeps its port."""
    try:
        client.connect(server)
        client.send(b"?")
        return Answer(*client.recv(100).decode().split())
    except TimeoutError:
        return Answer(SILENT)
    except OSError:
        return Answer(REFUSED)


class Servers:
    """Runs all servers in one thread, for the time of a `with` block. Their sockets keep their namespaces alive."""

    def __enter__(self):
        self._selector, self._has_ended = selectors.DefaultSelector(), False
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._has_ended = True
        self._thread.join()
        for key in self._selector.get_map().values():
            key.fileobj.close()
        self._selector.close()

    def listen(self, place, *ports, protocols=("tcp", "udp"), address="::"):
        for port, protocol in ((port, protocol) for port in ports for protocol in protocols):
            server = socket_in(place, address, protocol)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind((address, port))
            if protocol != "udp":
                server.listen()
            self._selector.register(server, selectors.EVENT_READ, f"{place.name}:{port}")

    def _serve(self):
        while not self._has_ended:
            for key, _ in self._selector.select(0.05):
                with suppress(OSError):
                    _answer(key.fileobj, key.data)


def _answer(server, name):
    def text(client):
        return f"{name} {client[0].removeprefix('::ffff:')}".encode()

    if server.type == socket.SOCK_DGRAM:
        _, client = server.recvfrom(100)
        server.sendto(text(client), client)
        return
    connection, client = server.accept()
    with connection:
        connection.settimeout(20)
        connection.recv(1)
        connection.send(text(client))
