"""Starves an agent of CPU time, and counts what that disturbs. The agent's wireguard-go keeps running."""

import os
import re
import signal
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event

from tests.toolkit.agent import addresses_of, log_lines
from tests.toolkit.lab import CGROUPS, LabError, children_of, wait_until
from weavemesh.base.host_port import CONTROL_PORT, RELAY_PORTS
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC

QUOTA_PERIOD_US = 100_000
DATAGRAM_BYTES, DATAGRAM_INTERVAL_S = 1000, 0.1
LOST_AFTER_S = 20
QUIET_S = 3

_COUNTERS = f"""
table inet wm-count {{
    chain out {{
        type filter hook output priority 0;
        udp dport {RELAY_PORTS[0]}-{RELAY_PORTS[-1]} @th,64,32 0x{MAGIC.hex()} counter
        tcp dport {CONTROL_PORT} tcp flags & (syn | ack) == syn counter
    }}
}}
"""


def agent_pid(machine):
    """Return the process ID of an agent that runs in the background, as this process sees it."""
    inner_pid = machine.status()["agent"]["pid"]
    for pid in children_of(machine.init_pid):
        with suppress(OSError):
            if re.search(rf"^NSpid:.*\s{inner_pid}$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE):
                return pid
    raise LabError(f"{machine.name} has no agent in the background")


@contextmanager
def preferred(machine):
    """Let the agent have the CPU time that it needs, whatever other tests run at the same time."""

    def set_nice(value):
        os.setpriority(os.PRIO_PROCESS, pid, value)
        # With autogroups, the scheduler weighs sessions against each other before it weighs processes.
        with suppress(FileNotFoundError):
            Path(f"/proc/{pid}/autogroup").write_text(str(value))

    pid = agent_pid(machine)
    set_nice(-10)
    try:
        yield
    finally:
        set_nice(0)


@contextmanager
def paused(pid):
    """Give a process no CPU time during the block."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def cpu_quota(machine, share):
    """Limit an agent to this share of a core during the block. It needs the CPU controller of cgroup v1 or v2."""
    if (CGROUPS / "cgroup.controllers").exists():
        quota, unlimited = CGROUPS / machine.cgroup / "cpu.max", "max"
    else:
        quota, unlimited = CGROUPS / "cpu" / machine.cgroup / "cpu.cfs_quota_us", "-1"
    quota.parent.mkdir(exist_ok=True)
    if not quota.exists():
        raise LabError(f"{quota} is missing: enable the CPU controller")
    quota.with_name("cgroup.procs").write_text(str(agent_pid(machine)))
    quota.write_text(str(round(share * QUOTA_PERIOD_US)))
    try:
        yield
    finally:
        quota.write_text(unlimited)


class Datagrams:
    """Sends datagrams in both directions between one host and each of the others, during the block."""

    def __init__(self, center, others):
        self._center, self._others = center, others
        self.sent = self.received = 0

    def __enter__(self):
        self._stack, self._has_ended, self._flows = ExitStack(), Event(), []
        for other in self._others:
            near, far = self._open(self._center), self._open(other)
            self._flows += (near, far), (far, near)
        self._sending = self._stack.enter_context(ThreadPoolExecutor(1)).submit(self._send)
        return self

    def __exit__(self, *_):
        with self._stack:
            self._has_ended.set()
            self._sending.result()
            with suppress(LabError):
                wait_until(self._receive, what="the last datagrams", seconds=LOST_AFTER_S)

    def _open(self, machine):
        opened = machine.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        self._stack.enter_context(opened).bind((addresses_of(machine)[0], 0))
        return opened

    def _send(self):
        while not self._has_ended.wait(DATAGRAM_INTERVAL_S):
            for sender, receiver in self._flows:
                self.sent += 1
                # A datagram without a route counts as lost.
                with suppress(OSError):
                    sender.sendto(bytes(DATAGRAM_BYTES), receiver.getsockname())
            self._receive()

    def _receive(self):
        """Count the datagrams that have arrived, and return whether none is missing."""
        for _, receiver in self._flows:
            with suppress(BlockingIOError):
                while receiver.recv(DATAGRAM_BYTES):
                    self.received += 1
        return self.received == self.sent


@contextmanager
def counting_disturbances(center, others):
    """Keep the tunnels of `center` busy, and run the block once the mesh is quiet.

    Yields a dictionary that is filled after the block, with the number of each kind of disturbance on all hosts.
    """
    machines, counts = [center, *others], {}
    for machine in machines:
        machine.nft(_COUNTERS)
    wait_until(lambda: _has_direct_tunnels(center, len(others)), what="direct tunnels with known MTUs")
    with Datagrams(center, others) as datagrams:
        before = wait_until(lambda: _totals_if_quiet(machines), what="a quiet mesh", interval_s=0)
        assert before["path changes"], "the logs do not even show the first paths"
        yield counts
        after = _totals(machines)
    counts["lost packets"] = datagrams.sent - datagrams.received
    counts |= {kind: after[kind] - before[kind] for kind in after}
    for machine in machines:
        machine.nft("delete table inet wm-count")


def _has_direct_tunnels(machine, count):
    states = [(peer["via"], peer["tunnel"], peer["mtu_proven"]) for peer in machine.status()["peers"][1:]]
    return states == [("direct", "live", True)] * count


def _totals_if_quiet(machines):
    totals = _totals(machines)
    time.sleep(QUIET_S)
    return totals if totals == _totals(machines) else None


def _totals(machines):
    totals = Counter()
    for machine in machines:
        events = [dict(word.partition("=")[::2] for word in line.split()) for line in log_lines(machine)]
        relay_requests, connections = map(int, re.findall(r"packets (\d+)", machine.nft("list table inet wm-count")))
        totals["path changes"] += _count_changes(events, "endpoint")
        totals["MTU changes"] += _count_changes(events, "mtu")
        totals["relay requests"] += relay_requests
        totals["ends of streams"] += sum(event.get("event") == "stream-opened" for event in events)
        totals["new TLS connections"] += connections
    return totals


def _count_changes(events, field):
    latest, count = {}, 0
    for event in events:
        if event.get("event") == "path-changed" and field in event:
            count += latest.get(event["peer"]) != event[field]
            latest[event["peer"]] = event[field]
    return count
