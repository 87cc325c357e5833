"""Runs the client programs, and records the outcome of each request. No failed request is repeated."""

import json
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Lock

from tests.bench.apps.containers import inside
from tests.bench.apps.servers import postgres_program
from tests.toolkit.lab import interrupt

TIMEOUT_S = 10
"""Timeout of every request. It allows one lost DNS query, which the C library repeats after 5 s."""
RERUN_PAUSE_S = 0.5
_HERE = Path(__file__).parent


@dataclass(frozen=True)
class Request:
    began: float
    ended: float
    error: str | None

    @property
    def duration_s(self):
        return self.ended - self.began


class Client:
    """A program that prints OK after each successful request. It runs again whenever it exits.

    A request counts from the end of the previous one, so its duration includes the program's own pause.
    """

    def __init__(self, kind, container, command, *, is_persistent=False):
        self.kind, self.host = kind, container.machine
        self.requests, self.broken_connections = [], 0
        self._command, self._is_persistent = inside(container, *command), is_persistent
        self._stopped, self._starting = Event(), Lock()
        self._process = self._began = None

    def run(self):
        while not self._stopped.wait(RERUN_PAUSE_S):
            self.run_once()

    def run_once(self):
        with self._starting:
            if self._stopped.is_set():
                return
            self._began, count = time.monotonic(), len(self.requests)
            self._process = self.host.start(*self._command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        with self._process as process:
            messages = [line.strip() for line in process.stdout if not self._parse(line.strip())]
        if process.returncode != 0 and not self._stopped.is_set():
            self.broken_connections += self._is_persistent and len(self.requests) > count
            errors = [message for message in messages if "error" in message.lower()] or messages
            self._record(errors[0] if errors else f"exit status {process.returncode}")
        elif time.monotonic() - self._began > TIMEOUT_S:
            self._record("no response")

    def stop(self):
        with self._starting:
            self._stopped.set()
        if self._process is not None and self._process.poll() is None:
            interrupt(self._process, stop=signal.SIGTERM)

    def _parse(self, line):
        """Record what a line of output reports. Return False if it is not about a request."""
        if line == "reconnected":
            self.broken_connections += 1
        elif line == "OK":
            # wrk waits indefinitely for a response, so the timeout is applied here, too.
            self._record("timed out" if time.monotonic() - self._began > TIMEOUT_S else None)
        elif line.startswith("error: "):
            self._record(line)
        else:
            return False
        return True

    def _record(self, error):
        began, self._began = self._began, time.monotonic()
        self.requests.append(Request(began, self._began, error))


class Lookups(Client):
    """Measures lookups alone, because the other programs do not report how long theirs take."""

    def __init__(self, container, names):
        super().__init__("getaddrinfo", container, [sys.executable, _HERE / "lookups.py", *names])

    def _parse(self, line):
        if not line.startswith("["):
            return False
        self.requests.append(Request(*json.loads(line)))
        self._began = time.monotonic()
        return True


def pgbench(*options):
    database = f"host=wm-db user=postgres connect_timeout={TIMEOUT_S} tcp_user_timeout={1000 * TIMEOUT_S}"
    return [postgres_program("pgbench"), "-n", "-f", _HERE / "transaction.sql", *options, database]


def clients_in(container, *, etcd_name):
    """Return one client of each kind."""
    wrk = ["wrk", "-t1", "-c1", "-s", _HERE / "requests.lua"]
    timeouts = f"--dial-timeout={TIMEOUT_S}s", f"--command-timeout={TIMEOUT_S}s"
    put = ["etcdctl", f"--endpoints=http://{etcd_name}:2379", *timeouts, "put", container.name, "1"]
    return [
        Client("etcdctl put", container, put),
        Client("pgbench -C", container, pgbench("-C", "-T3600")),
        Client("pgbench, one connection", container, pgbench("-T3600"), is_persistent=True),
        # wrk resolves the name only when it starts.
        Client("wrk, new connections", container, [*wrk, "-d20s", "-H", "Connection: close", "http://wm-web"]),
        Client("wrk, one connection", container, [*wrk, "-d1h", "http://wm-web"], is_persistent=True),
        Lookups(container, ["wm-db", "wm-web.mesh.internal", etcd_name, "example.com"]),
    ]
