"""Replaces the C library's name lookups in tests without root, which cannot have a resolv.conf of their own."""

import socket
import threading
from contextlib import contextmanager

from weavemesh.linux import name_lookup

_REAL = socket.getaddrinfo


class FakeNames:
    def __init__(self):
        self.records = {}
        """The IPv4 addresses of each name, or the code of its error."""
        self.asked = []
        self._released = threading.Event()
        self._released.set()

    @contextmanager
    def held(self):
        """Let lookups block, as with a silent name server."""
        self._released.clear()
        try:
            yield
        finally:
            self._released.set()

    def getaddrinfo(self, host, port, *arguments, **options):
        if port is not None:
            return _REAL(host, port, *arguments, **options)
        self.asked.append(host)
        found = self.records.get(host, socket.EAI_NONAME)
        self._released.wait()
        if isinstance(found, int):
            raise socket.gaierror(found, "no address")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in found]


def fake_names(monkeypatch):
    names = FakeNames()
    monkeypatch.setattr(socket, "getaddrinfo", names.getaddrinfo)
    monkeypatch.setattr(name_lookup, "_running", {})
    monkeypatch.setattr(name_lookup, "_results", {})
    return names
