"""Runs one real agent in a large cluster whose pods come and go: python -m tests.bench.busy_cluster --help.

The agent has 30 containers under 600 policies (`tests/toolkit/busy_workload.py`), and as many control links as it would
keep in such a mesh. The other hosts are played by `tests/toolkit/busy_peers.py`, which also adds the delay of the hops
before the agent's neighbours. The kernel has admitted a pod when `nft monitor` shows its address in a selector's set.

The CPU time is all that the agent uses during the changes, without wireguard-go. It includes the answers to this
benchmark's DNS queries and status requests. WM_TEST_SOURCE=DIR measures the agent of another checkout.
"""

import argparse
import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import mean, median
from threading import Thread
from typing import NamedTuple

import dns.message

from gossip.discovery import links_wanted
from gossip.link_trimmer import SPARE_LINKS
from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.light_peers import CpuTimer, measure_idle
from tests.toolkit import busy_workload
from tests.toolkit.agent import log_lines, logged_internal_errors, share_secret
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import PROJECT, children_of, running, wait_until
from tests.toolkit.light_peers import UNDERLAY
from tests.toolkit.slow_agent import agent_pid
from weavemesh.credentials.identity import Identity, verify
from weavemesh.operations.status.requests import ALL_FIELDS, BRIEF

SOURCE = Path(os.environ.get("WM_TEST_SOURCE") or PROJECT).resolve()
QUIET_CHANGES, QUIET_RATE = 12, 2
STATUS_INTERVAL_S = 15
"""A problem about a limit is shown for 30 s, so none is missed."""
DNS_SAMPLES_PER_S, DNS_POLL_S = 2, 0.02
LAG_S_MAX = 60
"""How long to wait for the agent after the last change."""

_ELEMENTS = re.compile(r"(add|delete) element \S+ weavemesh\S* (?!known|port/)\S+ \{(.*)")
_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+")


class Change(NamedTuple):
    offset_s: float
    is_start: bool
    address: str
    name: str
    namespace: str
    is_admitted: bool


class KernelWatch:
    """Notes when addresses enter and leave the sets of selectors."""

    def __init__(self, lines):
        self._times = defaultdict(list)
        Thread(target=self._read, args=(lines,), daemon=True).start()

    def applied_at(self, change, *, since):
        times = self._times["add" if change.is_start else "delete", change.address]
        return next((at for at in times if at >= since), None)

    def _read(self, lines):
        for line in lines:
            if match := _ELEMENTS.match(line):
                for address in _ADDRESS.findall(match[2]):
                    self._times[match[1], address].append(time.monotonic())


class Cluster:
    """The agent's host, and the program that plays all others."""

    def __init__(self, host, peers):
        self.host, self.peers = host, peers
        self.pid = agent_pid(host)
        self.problems = {}

    def note_problems(self):
        for problem in self.host.agent.ask(ALL_FIELDS, BRIEF)["problems"]:
            self.problems[problem["code"]] = problem["sentence"]

    def dns_delay_s(self, change, started_at):
        """Ask for a new pod's name until it resolves. The pause grows, so that a late agent is not flooded."""
        query = dns.message.make_query(f"{change.name}.mesh.internal", "A").to_wire()
        with self.host.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as udp:
            udp.settimeout(LAG_S_MAX)
            time.sleep(max(0, started_at - time.monotonic()))
            while (waited_s := time.monotonic() - started_at) < LAG_S_MAX:
                time.sleep(max(DNS_POLL_S, waited_s / 10))
                udp.sendto(query, ("169.254.1.1", 53))
                if socket.inet_aton(change.address) in udp.recv(4096):
                    return time.monotonic() - started_at
        return None


class Run:
    """A series of changes, and what came of them."""

    def __init__(self, cluster, kernel, plan):
        self._cluster, self._kernel = cluster, kernel
        self.changes = [Change(*fields) for fields in ask(cluster.peers, f"plan {plan}", answer="planned")]
        self._admitted = [change for change in self.changes if change.is_admitted]
        self.signature_checks_s = []

    def play(self):
        cluster = self._cluster
        self._begin = time.monotonic() + 0.5
        end = self._begin + self.changes[-1].offset_s
        starts = [change for change in self.changes if change.is_start]
        samples = starts[:: max(1, round(len(starts) / (end - self._begin) / DNS_SAMPLES_PER_S))]
        timer = CpuTimer(cluster.pid)
        cluster.peers.begin(f"play {self._begin}")
        with ThreadPoolExecutor(DNS_SAMPLES_PER_S * LAG_S_MAX) as pool:
            delays = pool.map(cluster.dns_delay_s, samples, map(self._time_of, samples))
            for second in range(1, int(end - self._begin) + 1):
                time.sleep(max(0, self._begin + second - time.monotonic()))
                # The machine's speed varies, so the unit is measured while the agent is.
                self.signature_checks_s.append(signature_check_s())
                if second % STATUS_INTERVAL_S == 0:
                    cluster.note_problems()
            cluster.peers.until("said")
            while None in map(self._delay_s, self._admitted) and time.monotonic() < end + LAG_S_MAX:
                time.sleep(0.2)
            self.cpu_s, self.cpu_share = timer.spent_s(), timer.share()
            self._dns_delays = list(delays)
        cluster.note_problems()
        self._announced_at, self.counts = ask(cluster.peers, "report", answer="reported")

    def show_delays(self):
        starts = [change for change in self._admitted if change.is_start]
        stops = [change for change in self._admitted if not change.is_start]
        show_delays("a new pod is admitted", [self._delay_s(change) for change in starts])
        announced_at = dict(zip(self.changes, self._announced_at, strict=True))
        # A change that the host's next one overtakes is never announced by itself.
        heard = [change for change in starts if announced_at[change] and self._delay_s(change)]
        own_delays = [self._time_of(change) + self._delay_s(change) - announced_at[change] for change in heard]
        show_delays("  after its announcement", own_delays)
        show_delays("a stopped pod is removed", [self._delay_s(change) for change in stops])
        show_delays("DNS knows a new pod", self._dns_delays)

    def _time_of(self, change):
        return self._begin + change.offset_s

    def _delay_s(self, change):
        applied_at = self._kernel.applied_at(change, since=self._time_of(change))
        return None if applied_at is None else applied_at - self._time_of(change)


def ask(peers, command, *, answer):
    peers.begin(command)
    line = peers.until(answer)
    peers.until("said")
    return json.loads(line.removeprefix(answer))


def show(label, value):
    print(f"  {label:<28}{value}", flush=True)


def show_delays(label, delays):
    known = sorted(delay for delay in delays if delay is not None)
    figures = []
    if known:
        figures += f"{median(known):.3f} s median", f"{known[int(0.99 * len(known))]:.3f} s for 99 %"
        figures.append(f"at most {known[-1]:.3f} s")
    if len(known) < len(delays):
        figures.append(f"NEVER for {len(delays) - len(known)}")
    show(label, f"{', '.join(figures)} ({len(delays)} pods)")


def signature_check_s():
    identity, message, checks = Identity.generate(), os.urandom(2000), 50
    signed = identity.name, identity.public_key, message, identity.sign(message)
    began = time.thread_time()
    for _ in range(checks):
        assert verify(*signed)
    return (time.thread_time() - began) / checks


def memory_mib(pid, field):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def request_interval_s():
    """The neighbours batch their requests as the measured checkout does."""
    program = "from gossip.wanted_documents import REQUEST_INTERVAL_S; print(REQUEST_INTERVAL_S)"
    return float(subprocess.check_output([sys.executable, "-c", program], cwd=SOURCE, text=True))


def start_agent(host):
    host.environment["PYTHONPATH"] = str(SOURCE)
    host.weavemesh("up")
    del host.environment["PYTHONPATH"]
    for application in range(busy_workload.LOCAL_APPLICATIONS):
        labels = [{"key": key, "value": value} for key, value in busy_workload.labels_of(application).items()]
        name = f"container-{application}"
        config = {"args": {"cni": {"labels": labels}}}
        host.add_netns(name).cni("ADD", config=config, CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAME={name}")
    host.apply_policy(json.dumps(busy_workload.policies()))


def wait_until_idle(pid):
    wait_until(lambda: measure_idle(pid, 1) < 0.05, what=f"process {pid} to become idle")


def load(cluster, options):
    links = links_wanted(options.hosts) + SPARE_LINKS
    # The agent and the peer that holds the first control link are hosts too.
    others = options.hosts - 2
    cluster.peers.say(f"hosts {others}")
    cluster.peers.say("tunnels")
    cluster.peers.say(f"neighbours {links} {request_interval_s()}")
    timer = CpuTimer(cluster.pid)
    cluster.peers.say(f"pods {options.pods // options.hosts}")
    wait_until_idle(cluster.pid)
    show("loading the pods", f"{timer.spent_s():.1f} s of CPU time, over {links} control links")


@contextmanager
def profiled(pid, path):
    """py-spy cannot tell which threads of another PID namespace are idle, so ignore the stacks that end in a wait."""
    if path is None:
        yield
        return
    command = ["py-spy", "record", "--pid", str(pid), "--format", "raw", "--nonblocking", "--output", path]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process, running(process, stop=signal.SIGINT):
        yield


def measure(cluster, kernel, options):
    print("a quiet mesh")
    quiet = Run(cluster, kernel, f"{QUIET_CHANGES} {QUIET_RATE} admitted")
    quiet.play()
    quiet.show_delays()

    print(f"{options.rate} changes a second for {options.seconds} s")
    busy = Run(cluster, kernel, f"{options.rate * options.seconds} {options.rate}")
    with profiled(cluster.pid, options.profile):
        busy.play()
    check_s = mean(busy.signature_checks_s)
    busy.show_delays()
    change_s = busy.cpu_s / len(busy.changes)
    show("CPU time for each change", f"{1000 * change_s:.2f} ms, {100 * busy.cpu_share:.0f} % of a core")
    show("  in signature checks", f"{change_s / check_s:.1f}, of {1000 * check_s:.2f} ms each")
    for what, total in sorted(busy.counts.items()):
        show(f"  {what}", f"{total / len(busy.changes):.2f}")
    show("memory", f"{memory_mib(cluster.pid, 'VmRSS'):.0f} MiB, at most {memory_mib(cluster.pid, 'VmHWM'):.0f} MiB")
    show("problems", "; ".join(f"{code}: {sentence}" for code, sentence in cluster.problems.items()) or "none")


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, default=500)
    parser.add_argument("--pods", type=int, help="default: 50 for each host")
    parser.add_argument("--rate", type=int, default=100, help="changes a second")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--profile", metavar="FILE", help="write the agent's stacks, with py-spy from PATH")
    options = parser.parse_args()
    options.pods = options.pods or 50 * options.hosts
    return options


def main():
    options = parse_options()
    print(f"{options.hosts} hosts, {options.pods} pods", flush=True)
    with lab_keeping_logs() as lab:
        host, crowd = lab.lan("host", "crowd")
        share_secret(host, crowd)
        host.ip("route", "add", str(UNDERLAY), "via", "192.0.2.2")
        crowd.ip("route", "add", "local", str(UNDERLAY), "dev", "lo")
        start_agent(host)
        with inventor(crowd, "192.0.2.1", program="tests.toolkit.busy_peers") as peers:
            cluster = Cluster(host, peers)
            load(cluster, options)
            with running(host.start("nft", "monitor", "elements", stdout=subprocess.PIPE)) as monitor:
                wait_until_idle(wait_until(lambda: children_of(monitor.pid), what="nft monitor")[0])
                measure(cluster, KernelWatch(monitor.stdout), options)
            if logged_internal_errors(host) or any("event=link-closed" in line for line in log_lines(host)):
                raise SystemExit("failed: the agent has lost a control link or logged internal errors")


if __name__ == "__main__":
    main()
