"""Runs many real agents on this machine, as root: python tests/bench/many_agents.py [AGENTS [IDLE_S [BUSY_S
[FAULTS_S]]]].

Each agent has its own machine (namespaces, see tests/toolkit/lab.py), connected to a router and not to a bridge,
because all namespaces of a kernel share the neighbour table. All agents start at once and join the first one. It
measures the time until all know each other, until all pairs have exchanged a ping, until a new name resolves on all
hosts, and until all notice a failed host. It also measures memory, processor time, and false alarms while all
processors are busy. At last it checks whether all agents agree again after FAULTS_S seconds of random kills, cuts and
restarts. With IDLE_S 0, it only forms the mesh. A minute later, it counts the work that a crowd should not cause, such
as streams and false alarms, and the problems that remain.

The times of events come from the logs of the agents. Frequent requests would cost them more than the measured work.
"""

from __future__ import annotations

import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from datetime import datetime
from pathlib import Path
from statistics import mean, median

from dns.message import from_wire, make_query

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.agent_logs import foreground_log, lab_keeping_logs
from tests.bench.pair_pings import PairPings
from tests.toolkit.lab import PROJECT, Lab, Machine
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
CONNECT_S_MAX = 300.0
READY_S_MAX = 900.0
"""On two processors, a hundred agents wait seconds for their turn."""
AGREE_S_MAX = 180.0
ABSENT_S = 5.0
"""A failed host stays away for this time after all have noticed, so that they give up its tunnels too."""
SETTLE_S = 120.0
"""After all agents have started, until the searches for paths and the path MTU discovery have ended. With 50 agents,
idle tunnels are probed every 98 s.
"""


class AgentHost:
    """One machine with an agent."""

    def __init__(self, number: int, machine: Machine) -> None:
        self.number = number
        self.machine = machine
        self.address = f"10.201.{number // 100}.{number % 100 * 2 + 1}"
        self.log = foreground_log(machine)
        self.name = ""
        self.started_at = 0.0
        """When the agent last began to listen, in Unix time."""
        self.reachable: dict[str, float] = {}
        """The peers that it reaches, and since when."""
        self.lost: list[tuple[str, float]] = []
        """The peers that it has lost, and when."""
        self.is_ready = False
        """It has an address in the mesh."""
        self.links_given_up = 0
        self.event_counts = Counter[str]()
        self.streams_dialled = 0
        self.allocations: set[tuple[str, str]] = set()
        """The relays that it has asked, each with the peer for which it has asked."""
        self.process: subprocess.Popen[str] | None = None
        self.pid = 0
        self.client = ApiClient(Path(f"/proc/{machine.init_pid}/root/run/weavemesh/agent.sock"))
        self._read_bytes = 0

    def start(self, *arguments: str, niceness: int = 0) -> None:
        with self.log.open("a") as log:
            self.process = self.machine.start(
                *("nice", "-n", str(niceness)),
                *(sys.executable, "-m", "weavemesh", "up", "--foreground", *arguments),
                stdout=log.fileno(),
                stderr=log.fileno(),
            )

    def kill(self) -> None:
        if self.process is not None:
            self.find_pid()
            os.kill(self.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def status(self) -> StatusReport | None:
        try:
            return self.client.ask(STATUS)
        except (UserError, OSError):
            return None

    def cpu_s(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_PER_S

    def memory_mib(self) -> float:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * PAGE_BYTES / 2**20

    def find_pid(self) -> None:
        """Find the process id of the agent: the only child of nsenter."""
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        self.pid = int(children[0]) if children else self.process.pid

    def read_log(self) -> None:
        """Read the new lines of the agent's log."""
        with self.log.open("rb") as log:
            log.seek(self._read_bytes)
            text, _, _ = log.read().rpartition(b"\n")
        self._read_bytes += len(text) + bool(text)
        for line in text.decode(errors="replace").splitlines():
            self.is_ready = self.is_ready or line.startswith("ready: ")
            self._parse_event(dict(word.partition("=")[::2] for word in line.split(" ")))

    def _parse_event(self, fields: dict[str, str]) -> None:
        event = fields.get("event", "")
        self.event_counts[event] += 1
        match event:
            case "agent-started":
                self.name, self.started_at, self.reachable = fields["peer"], time_of(fields), {}
                self.is_ready = False
            case "peer-reachable":
                self.reachable[fields["peer"]] = time_of(fields)
            case "peer-unreachable":
                self.reachable.pop(fields["peer"], None)
                self.lost.append((fields["peer"], time_of(fields)))
            case "link-closed" if fields.get("reason") == '"nothing':
                self.links_given_up += 1
            case "stream-opened" if fields["outbound"] == "True":
                self.streams_dialled += 1
            case "relay-asked":
                self.allocations.add((fields["relay"], fields["peer"]))


def time_of(fields: dict[str, str]) -> float:
    """Unix time of a line in the log."""
    return datetime.fromisoformat(fields["time"]).timestamp()


class Scene:
    """All machines, and the router between them."""

    def __init__(self, lab: Lab, count: int) -> None:
        secret = ClusterSecret.generate().text()
        self.router = lab.machine("router", forwarding=True)
        self.sites: list[AgentHost] = []
        for number in range(count):
            machine = lab.machine(f"host{number}")
            machine.environment = {"PYTHONPATH": str(PROJECT)}
            site = AgentHost(number, machine)
            block = f"10.201.{number // 100}.{number % 100 * 2}"
            lab.wire(self.router, f"wmg{number}={block}/31", machine, f"eth0={site.address}/31")
            machine.ip("route", "add", "default", "via", block)
            machine.write_file("/etc/weavemesh/secret", secret)
            self.sites.append(site)

    def cut(self, site: AgentHost, *, is_cut: bool) -> None:
        self.router.ip("link", "set", f"wmg{site.number}", "down" if is_cut else "up")

    def wait_until(self, holds: Callable[[], bool], *, at_most_s: float, what: str, pause_s: float = 0.2) -> None:
        """Read the logs until the condition holds."""
        end = time.monotonic() + at_most_s
        while True:
            for site in self.sites:
                site.read_log()
                if site.process is not None and site.process.poll() is not None:
                    raise SystemExit(f"FAILED: the agent of host{site.number} ended with {site.process.returncode}")
            if holds():
                return
            if time.monotonic() > end:
                behind = {f"host{site.number}": len(site.reachable) for site in self.sites}
                raise SystemExit(f"FAILED: after {at_most_s:.0f} s this does not hold: {what}; peers reached: {behind}")
            time.sleep(pause_s)

    def all_reachable(self) -> bool:
        """Whether each agent reaches all others."""
        names = {site.name for site in self.sites}
        return "" not in names and all(site.reachable.keys() == names - {site.name} for site in self.sites)


def form(scene: Scene, *options: str) -> float:
    """Start all agents at once, with these options. Return the seconds until all pairs have exchanged a ping."""
    first, machines = scene.sites[0], [site.machine for site in scene.sites]
    with closing(PairPings(machines)) as pings:
        pings.expect_all(machines)
        begin = time.time()
        for site in scene.sites:
            site.start(*options, *([] if site is first else [first.address]))
        scene.wait_until(pings.send_round, at_most_s=READY_S_MAX, what="all pairs have exchanged a ping", pause_s=0)
        pinged_s = time.time() - begin
    scene.wait_until(scene.all_reachable, at_most_s=CONNECT_S_MAX, what="all know each other")
    listening = max(site.started_at for site in scene.sites)
    known = max(max(site.reachable.values()) for site in scene.sites)
    print(f"  the last agent listens after the first command    {listening - begin:.1f} s", flush=True)
    print(f"  all know each other after the first command       {known - begin:.1f} s", flush=True)
    print(f"  all know each other after the last one listens    {known - listening:.1f} s", flush=True)
    scene.wait_until(lambda: all(site.is_ready for site in scene.sites), at_most_s=READY_S_MAX, what="all are ready")
    print(f"  all pairs have exchanged a ping after             {pinged_s:.1f} s", flush=True)
    for site in scene.sites:
        site.find_pid()
    print(
        f"  processor time per agent until then               {mean(s.cpu_s() for s in scene.sites):.2f} s", flush=True
    )
    return pinged_s


def count_work(sites: list[AgentHost]) -> None:
    """Print what all hosts together have done since they started. In a network without faults, most of it is waste."""
    for site in sites:
        site.read_log()
    events = sum((site.event_counts for site in sites), Counter[str]())
    totals = {
        "streams opened": sum(site.streams_dialled for site in sites),
        "relay allocations requested": sum(len(site.allocations) for site in sites),
        "signals sent": events["signal-sent"],
        "false alarms: a host was called unreachable": events["peer-unreachable"],
        "control links given up as silent": sum(site.links_given_up for site in sites),
        "failed dials that were logged": events["dial-failed"],
    }
    for what, total in totals.items():
        print(f"  {what:<50}{total}", flush=True)


def count_problems(sites: list[AgentHost]) -> None:
    """Print the problems and the streams of all hosts."""
    reports = []
    for site in sites:
        try:
            reports.append(site.client.ask(STATUS, BRIEF))
        except UserError as error:
            print(f"  host{site.number} gives no status: {error}")
    codes = Counter(problem.code for report in reports for problem in report.problems)
    print(f"  problems in `status`                              {json.dumps(codes) if codes else 'none'}")
    print(f"  streams                                           {sum(len(one.router.streams) for one in reports)}")


def measure_names(scene: Scene, numbers: range, when: str) -> None:
    """The time from the answer to the runtime until the name of a new container resolves on all hosts."""
    took = []
    clients = {site.machine.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) for site in scene.sites}
    for client in clients:
        client.settimeout(5)
        client.connect(("169.254.1.1", 53))
    for number in numbers:
        wire = make_query(f"pod{number}.mesh.internal", "A").to_wire()
        scene.sites[number % len(scene.sites)].machine.add_pod(f"pod{number}")
        begin, waiting = time.monotonic(), set(clients)
        while waiting:
            for client in tuple(waiting):
                client.send(wire)
                if from_wire(client.recv(512)).answer:
                    waiting.remove(client)
        took.append(time.monotonic() - begin)
    for client in clients:
        client.close()
    print(
        f"  a new name resolves on all hosts, {when:<16}{median(took):.2f} s median, {max(took):.2f} s at worst",
        flush=True,
    )


def measure_steady(scene: Scene, steady_s: float) -> None:
    time.sleep(min(SETTLE_S, 2 * steady_s))
    before = [site.cpu_s() for site in scene.sites]
    time.sleep(steady_s)
    spent = [site.cpu_s() - cpu for site, cpu in zip(scene.sites, before, strict=True)]
    memory = [site.memory_mib() for site in scene.sites]
    links = [
        len([c for c in report.router.connections if c.state == "established"])
        for site in scene.sites
        if (report := site.status()) is not None
    ]
    print(
        f"  processor time of an idle agent                   {100 * mean(spent) / steady_s:.2f} % mean, "
        f"{100 * max(spent) / steady_s:.2f} % at worst",
        flush=True,
    )
    print(
        f"  resident memory per agent                         {mean(memory):.1f} MiB mean, {max(memory):.1f} at worst"
    )
    print(f"  control links per agent                           {min(links)} to {max(links)}", flush=True)


def measure_failure(scene: Scene, *, on_return: Callable[[AgentHost], None] = lambda _: None) -> float:
    """Return the median of the seconds until all notice a failed host. `on_return` is called as each is reconnected."""
    took = []
    for victim in random.Random(1).sample(scene.sites[1:], 3):
        others = [site for site in scene.sites if site is not victim]
        begin = time.time()
        scene.cut(victim, is_cut=True)
        scene.wait_until(
            lambda: all(victim.name not in site.reachable for site in others),  # noqa: B023 - called in this turn only
            at_most_s=AGREE_S_MAX,
            what="all have noticed the failed host",
        )
        seen = [max(when for name, when in site.lost if name == victim.name) for site in others]
        took.append(max(seen) - begin)
        print(f"  all notice that host{victim.number} has failed after {took[-1]:.1f} s", flush=True)
        time.sleep(ABSENT_S)
        repair(scene, victim, "cut")
        on_return(victim)
        scene.wait_until(scene.all_reachable, at_most_s=CONNECT_S_MAX, what="all reach the host that returned")
        time.sleep(10.0)
    print(
        f"  a failed host is noticed by all after             {median(took):.1f} s median, {max(took):.1f} s at worst",
        flush=True,
    )
    return median(took)


def measure_false_alarms(scene: Scene, busy_s: float) -> None:
    lost_before = sum(len(site.lost) for site in scene.sites)
    links_before = sum(site.links_given_up for site in scene.sites)
    busy_processes = [
        subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(2 * (os.cpu_count() or 2))
    ]
    try:
        time.sleep(busy_s)
    finally:
        for process in busy_processes:
            process.kill()
            process.wait()
    for site in scene.sites:
        site.read_log()
    lost = sum(len(site.lost) for site in scene.sites) - lost_before
    links = sum(site.links_given_up for site in scene.sites) - links_before
    print(
        f"  {busy_s:.0f} s with all processors busy: false alarms         {lost} peers, {links} links given up",
        flush=True,
    )


def inject_faults(scene: Scene, faults_s: float) -> None:
    rng, end = random.Random(7), time.monotonic() + faults_s
    down: dict[int, str] = {}
    fault_count = 0
    while time.monotonic() < end:
        site = rng.choice(scene.sites[1:])
        fault_count += 1
        if site.number in down:
            repair(scene, site, down.pop(site.number))
        elif len(down) < len(scene.sites) // 4:
            down[site.number] = how = rng.choice(["killed", "cut"])
            if how == "killed":
                site.kill()
            else:
                scene.cut(site, is_cut=True)
        time.sleep(rng.uniform(0.5, 3.0))
    for number, how in down.items():
        repair(scene, scene.sites[number], how)
    begin = time.time()
    scene.wait_until(scene.all_reachable, at_most_s=AGREE_S_MAX, what="all know each other after the faults")
    took = max(max(site.reachable.values()) for site in scene.sites) - begin
    print(
        f"  {fault_count} kills, cuts and restarts in {faults_s:.0f} s, then all agree after  {max(took, 0):.1f} s",
        flush=True,
    )


def repair(scene: Scene, site: AgentHost, how: str) -> None:
    """Undo a fault."""
    if how == "killed":
        site.start()
    else:
        scene.cut(site, is_cut=False)
        restore_route(site)


def restore_route(site: AgentHost) -> None:
    """A link that was down has lost its route."""
    head, _, last = site.address.rpartition(".")
    site.machine.ip("route", "replace", "default", "via", f"{head}.{int(last) - 1}")


def main() -> None:
    given = [float(text) for text in sys.argv[1:]]
    count = int(given[0]) if given else 50
    steady_s, busy_s, faults_s = [*given[1:], *(60.0, 300.0, 180.0)[len(given[1:]) :]]
    with lab_keeping_logs() as lab:
        scene = Scene(lab, count)
        print(f"{count} agents", flush=True)
        if not steady_s:
            # Only the debug log has the signals and the requests to relays.
            form(scene, "--log-level", "debug")
            time.sleep(60)
            count_work(scene.sites)
            count_problems(scene.sites)
            return
        form(scene)
        # Tunnels are still being set up then.
        measure_names(scene, range(5), "at the start")
        measure_steady(scene, steady_s)
        measure_names(scene, range(5, 10), "later")
        measure_failure(scene)
        if busy_s:
            measure_false_alarms(scene, busy_s)
        if faults_s:
            inject_faults(scene, faults_s)
        tracebacks = [site.number for site in scene.sites if "Traceback" in site.log.read_text(errors="replace")]
        print(f"  agents with a traceback in the log                {json.dumps(tracebacks)}")


if __name__ == "__main__":
    main()
