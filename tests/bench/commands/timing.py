"""Runs one line of the table, checks its result, and measures what it costs."""

import os
import re
import subprocess
import tempfile
import time
from contextlib import closing, nullcontext, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urljoin, urlsplit

from tests.bench.commands.dns_wait import longest_wait_s
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import LabError, interrupt

DEADLINE_S = 180
POLL_S = 0.005
QUIET_S, QUIET_SHARE = 0.3, 0.05
"""The agent has finished once it has used less than this share of a core for so long."""
TICKS_S = os.sysconf("SC_CLK_TCK")


class Failed(Exception):
    """The command did not do what its line says."""


class Cost(NamedTuple):
    command_s: float
    agent_s: float
    wall_s: float

    @property
    def cpu_s(self):
        return self.command_s + self.agent_s


class AgentClock:
    """Counts the CPU time of the agent and of the programs that it runs, also if it ends or starts meanwhile."""

    def __init__(self, mesh):
        self._mesh, self._pid = mesh, mesh.agent_pid()
        self._before_s = self._last_s = 0
        self._before_s = self.spent_s()

    def spent_s(self):
        if self._pid:
            with suppress(OSError):
                children_s = sum(map(int, self._stat()[13:15])) / TICKS_S
                # This is the result of clock_getcpuclockid(3). The times in /proc are too coarse.
                self._last_s = time.clock_gettime(~self._pid << 3 | 2) + children_s
        return self._last_s - self._before_s

    def wait_until_quiet(self):
        """Return the CPU time until the agent has nothing left to do."""
        self._pid = self._pid or self._mesh.agent_pid()
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            spent_s = self.spent_s()
            time.sleep(QUIET_S)
            if self.spent_s() - spent_s < QUIET_S * QUIET_SHARE and not self._is_runnable():
                return spent_s
        raise Failed("the agent stays busy")

    def _is_runnable(self):
        with suppress(OSError):
            return self._pid and self._stat()[0] == "R"
        return False

    def _stat(self):
        return Path(f"/proc/{self._pid}/stat").read_text().rpartition(")")[2].split()


def measure(mesh, line):
    """Return the cost of a line. Raises Failed."""
    with dockerd(mesh.host) if line.needs_docker else nullcontext():
        return _measure(mesh, line)


def _measure(mesh, line):
    pid = mesh.agent_pid()
    if line.peers:
        mesh.peers.say(line.peers)
    if line.before or line.peers or line.needs_docker:
        mesh.run(line.before or ":")
        AgentClock(mesh).wait_until_quiet()
    try:
        agent, began = AgentClock(mesh), time.monotonic()
        output, command_s, ended = _run(mesh, line, agent) if line.command else (_fetch(mesh, line.fetch), 0, None)
        wall_s = (ended or time.monotonic()) - began
        if not re.search(line.expected, output):
            raise Failed(f"it did not print {line.expected!r}, but:\n{output[-2000:]}")
        cost = Cost(command_s, agent.wait_until_quiet(), wall_s)
    except Failed:
        with suppress(LabError):
            _restore(mesh, line, pid)
        raise
    _restore(mesh, line, pid)
    return cost


def dns_wait_s(mesh, line):
    """Return the longest wait of a DNS query during a line that changes nothing. Raises Failed."""
    mesh.run(line.before or ":")
    agent = AgentClock(mesh)
    wait_s = longest_wait_s(mesh, lambda: _run(mesh, line, agent) if line.command else _fetch(mesh, line.fetch))
    agent.wait_until_quiet()
    return wait_s


def _restore(mesh, line, former_pid):
    if line.is_last:
        return
    if line.after:
        mesh.run(line.after)
    has_restarted = mesh.agent_pid() != former_pid
    if has_restarted:
        mesh.wait_until_complete()
    if line.after or has_restarted:
        AgentClock(mesh).wait_until_quiet()


def _run(mesh, line, agent):
    """Return the command's output, its CPU time, and the moment at which the user had the result."""
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""} | mesh.host.environment
    command, result, ended = mesh.shell(f"exec weavemesh {line.command}"), None, None
    with tempfile.NamedTemporaryFile(prefix="wm") as file:

        def printed():
            return Path(file.name).read_text(errors="replace")

        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment)
        deadline = time.monotonic() + DEADLINE_S
        while not (waited := os.wait4(process.pid, os.WNOHANG))[0]:
            # An agent that ends takes its clock with it.
            agent.spent_s()
            if time.monotonic() > deadline:
                interrupt(process)
                raise Failed(f"it did not end, and printed:\n{printed()[-2000:]}")
            if line.status is None and result is None and (result := _result_so_far(mesh, line, printed())):
                ended = time.monotonic()
                interrupt(process)
            time.sleep(POLL_S)
        ended = ended or time.monotonic()
        _, status, usage = waited
        process.returncode = os.waitstatus_to_exitcode(status)
        if result is None and process.returncode != line.status:
            raise Failed(f"its exit status is {process.returncode}, and it printed:\n{printed()[-2000:]}")
        return result or printed(), usage.ru_utime + usage.ru_stime, ended


def _result_so_far(mesh, line, output):
    """Return what a command that does not end by itself is expected to deliver, or None if that has yet to come."""
    if not line.fetch:
        return output if re.search(line.expected, output) else None
    url = re.search(r"http://\S+", output)
    return url and _fetch(mesh, urljoin(url[0], line.fetch))


def _fetch(mesh, url):
    def get():
        parts = urlsplit(url)
        with closing(HTTPConnection(parts.netloc, timeout=DEADLINE_S)) as connection:
            connection.request("GET", parts.path)
            return connection.getresponse().read().decode()

    return mesh.host.call(get)
