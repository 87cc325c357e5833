"""Compares weavemesh with Debian sid's Nebula, as root: python -m tests.bench.nebula. It prints a Markdown table.

Each program gets its own hosts, those of `many_agents`. The first is the target of `up`, or Nebula's lighthouse.

- `mesh`: all hosts start at once, with the secret or their certificates in place. Nebula makes tunnels on demand, so a
  mesh counts as formed when every pair has exchanged a ping. The meshes form in turn, and then idle side by side. Costs
  are means over the hosts, and include all their processes. weavemesh uses the current wireguard-go.
- `wake-ups`: how often the threads of the agent, or of Nebula, go to sleep and wake up among six idle hosts. The
  figure leaves out wireguard-go, which most hosts do not need.
- `throughput`: one TCP connection between two hosts, in turns (see `throughput`), with the current wireguard-go and
  with the old one.

Nebula has the settings of its example file, and thus AES-GCM. It also gets weavemesh's MTU, the larger socket buffers
that the file suggests, and a firewall that allows everything.
Nebula and wireguard-go are unpacked into ~/.cache/weavemesh. Delete `nebula-sid` there to get a newer Nebula.
"""

import argparse
import ctypes
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from ipaddress import ip_network
from pathlib import Path
from statistics import mean, median

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import PAGE_BYTES, READY_S_MAX, TICKS_PER_S, Scene
from tests.bench.pair_pings import PairPings
from tests.bench.throughput import MTU, Connection, TcpStream, namespace_of, ratio, run
from tests.toolkit import wireguard_go
from tests.toolkit.debian_packages import command_of
from tests.toolkit.lab import PROJECT
from weavemesh import __version__

NETWORK, PORT = ip_network("172.29.0.0/16"), 4242
SOCKET_BUFFER_BYTES = 10 << 20
TURN_S = 1
"""Long enough that a retransmission at the end of a turn does not decide its result."""
DAY_S = 86_400
WAKE_UP_HOSTS = 6
SETTLE_S = 120
"""Among 25 hosts, each tunnel of a new mesh has confirmed its MTU by then, which it does only once."""
LIBC = ctypes.CDLL(None)


class Mesh:
    """The hosts of one program. Subclasses give its `interface`, and `start` it on a host."""

    def __init__(self, lab, count):
        self.scene = Scene(lab, count)
        self.first = self.scene.sites[0]
        self.machines = [site.machine for site in self.scene.sites]
        self.addresses = []

    def form(self):
        """Start all hosts. Return the seconds until every pair has exchanged a ping."""
        begin = time.monotonic()
        for site in self.scene.sites:
            self.start(site)
        return self.ping_all_pairs() - begin

    def ping_all_pairs(self):
        """Return the time at which the last pair had answered."""
        with closing(PairPings(self.machines, self.interface)) as pings:
            pings.expect_all(self.machines)
            what = f"all pairs have exchanged a ping through {self.interface}"
            self.scene.wait_until(pings.send_round, at_most_s=READY_S_MAX, what=what, pause_s=0)
            self.addresses = [pings.address_of(machine) for machine in self.machines]
            return time.monotonic()

    def per_host(self, cost_of_process):
        """The cost of all processes on the hosts, except each host's process 1, divided by the number of hosts."""
        inits = {Path(f"/proc/{machine.init_pid}") for machine in self.machines}
        namespaces = {(init / "ns/pid").readlink() for init in inits}
        total = 0
        for process in set(Path("/proc").glob("[0-9]*")) - inits:
            # The process may have ended.
            with suppress(OSError):
                if (process / "ns/pid").readlink() in namespaces:
                    total += cost_of_process(process)
        return total / len(self.machines)

    def traffic_bytes(self):
        """What each host has sent and received on its uplink, with Ethernet headers."""
        return [uplink_bytes(machine) for machine in self.machines]

    def stream(self):
        source, destination = self.machines
        assert link_value(source, f"{self.interface}/mtu") == MTU, "both programs must have the same MTU"
        return TcpStream(Connection(self.interface, namespace_of(source), namespace_of(destination), self.addresses[1]))


class Weavemesh(Mesh):
    interface = "wm0"

    def __init__(self, lab, count, version="current"):
        super().__init__(lab, count)
        self.tunnel = f"`wireguard-go` {wireguard_go.package_version(version)}"
        for machine in self.machines:
            machine.environment.update(wireguard_go.environment_for(version))

    def start(self, site):
        site.start(*([] if site is self.first else [self.first.address]))


class Nebula(Mesh):
    interface = "wmnebula"

    def __init__(self, lab, count):
        super().__init__(lab, count)
        certify = nebula_command("nebula-cert")
        with tempfile.TemporaryDirectory(prefix="wm-nebula-") as directory:
            subprocess.run([*certify, "ca", "-name", "wm"], cwd=directory, check=True)
            for site in self.scene.sites:
                name, address = site.machine.name, f"{NETWORK[site.number + 1]}/{NETWORK.prefixlen}"
                subprocess.run([*certify, "sign", "-name", name, "-ip", address], cwd=directory, check=True)
                files = {"ca": "ca.crt", "cert": f"{name}.crt", "key": f"{name}.key"}
                pki = {key: Path(directory, file).read_text() for key, file in files.items()}
                site.machine.write_file("/run/wm-nebula.yml", json.dumps({"pki": pki, **self.settings(site)}))

    def settings(self, site):
        lighthouses = {} if site is self.first else {str(NETWORK[1]): [f"{self.first.address}:{PORT}"]}
        everything = [{"port": "any", "proto": "any", "host": "any"}]
        return {
            "static_host_map": lighthouses,
            "lighthouse": {"am_lighthouse": site is self.first, "hosts": list(lighthouses), "interval": 60},
            "listen": {"port": PORT, "read_buffer": SOCKET_BUFFER_BYTES, "write_buffer": SOCKET_BUFFER_BYTES},
            "punchy": {"punch": True},
            "tun": {"dev": self.interface, "mtu": MTU},
            "firewall": {"inbound": everything, "outbound": everything},
        }

    def start(self, site):
        # The scheduler shares the CPUs between sessions, and wireguard-go has its own, too.
        command = ("setsid", *nebula_command("nebula"), "-config", "/run/wm-nebula.yml")
        with site.log.open("a") as log:
            site.process = site.machine.start(*command, stdout=log.fileno(), stderr=log.fileno())


def nebula_command(program):
    return command_of(f"usr/bin/{program}", package="nebula", suite="sid")


def link_value(machine, path):
    return int(Path(f"/proc/{machine.init_pid}/root/sys/class/net", path).read_text())


def uplink_bytes(machine):
    return sum(link_value(machine, f"eth0/statistics/{name}") for name in ("tx_bytes", "rx_bytes"))


def cpu_s(process):
    """CPU time of a process and its ended children. The ticks in /proc alone are too coarse for an idle Nebula."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(int(process.name), ctypes.byref(clock)):
        raise ProcessLookupError(process)
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    return time.clock_gettime(clock.value) + (int(fields[13]) + int(fields[14])) / TICKS_PER_S


def memory_mib(process):
    return int((process / "statm").read_text().split()[1]) * PAGE_BYTES / 2**20


def wake_ups(process):
    """The voluntary context switches of a process's threads. Each ends with a wake-up."""
    if (process / "comm").read_text().startswith("wireguard"):
        return 0
    statuses = (path.read_text() for path in process.glob("task/*/status"))
    return sum(int(re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)[1]) for status in statuses)


def daily_mb(bytes_before, bytes_after, seconds):
    """The megabytes a day of each host."""
    return [(after - before) / seconds * DAY_S / 1e6 for before, after in zip(bytes_before, bytes_after, strict=True)]


def row(name, template, ours, theirs):
    return name, template.format(ours), template.format(theirs), f"{ours / theirs:.1f}" if theirs else ""


def measure_mesh(lab, options):
    meshes = ours, theirs = Weavemesh(lab, options.hosts), Nebula(lab, options.hosts)
    # Nebula goes first, because its idle hosts take less CPU time from the other mesh.
    their_s, their_cpu_s = theirs.form(), theirs.per_host(cpu_s)
    our_s, our_cpu_s = ours.form(), ours.per_host(cpu_s)
    yield row(f"{options.hosts} hosts start, until every pair has exchanged a ping", "{:.1f} s", our_s, their_s)
    yield row("CPU time of a host until then", "{:.2f} s", our_cpu_s, their_cpu_s)

    time.sleep(options.settle)
    cpu_before = {mesh: mesh.per_host(cpu_s) for mesh in meshes}
    bytes_before = {mesh: mesh.traffic_bytes() for mesh in meshes}
    time.sleep(options.idle)
    percent = [100 * (mesh.per_host(cpu_s) - cpu_before[mesh]) / options.idle for mesh in meshes]
    traffic_mb = [daily_mb(bytes_before[mesh], mesh.traffic_bytes(), options.idle) for mesh in meshes]
    yield row("an idle host, resident memory", "{:.0f} MiB", *(mesh.per_host(memory_mib) for mesh in meshes))
    yield row("an idle host, share of a core", "{:.3f} %", *percent)
    yield row("an idle host, sent and received in a day", "{:.0f} MB", *map(mean, traffic_mb))
    yield row("the same for the host with the most traffic", "{:.0f} MB", *map(max, traffic_mb))
    # A mesh that has died would look cheap.
    for mesh in meshes:
        mesh.ping_all_pairs()


def measure_wake_ups(lab, options):
    meshes = Weavemesh(lab, WAKE_UP_HOSTS), Nebula(lab, WAKE_UP_HOSTS)
    for mesh in meshes:
        mesh.form()
    time.sleep(options.settle)
    before = {mesh: mesh.per_host(wake_ups) for mesh in meshes}
    bytes_before = {mesh: mesh.traffic_bytes() for mesh in meshes}
    time.sleep(options.idle)
    rates = [(mesh.per_host(wake_ups) - before[mesh]) / options.idle for mesh in meshes]
    traffic_mb = [daily_mb(bytes_before[mesh], mesh.traffic_bytes(), options.idle) for mesh in meshes]
    yield row(f"one of {WAKE_UP_HOSTS} idle hosts, wake-ups in a second", "{:.1f}", *rates)
    yield row(f"one of {WAKE_UP_HOSTS} idle hosts, sent and received in a day", "{:.0f} MB", *map(mean, traffic_mb))
    for mesh in meshes:
        mesh.ping_all_pairs()


def measure_throughput(lab, options):
    our_meshes = Weavemesh(lab, 2, "current"), Weavemesh(lab, 2, "old")
    meshes = Nebula(lab, 2), *our_meshes
    for mesh in meshes:
        mesh.form()
    streams = [mesh.stream() for mesh in meshes]
    _warm_up, *rounds = ([stream.mbit_s(TURN_S) for stream in streams] for _ in range(1 + options.rounds))
    theirs, *our_turns = zip(*rounds, strict=True)
    for mesh, ours in zip(our_meshes, our_turns, strict=True):
        rates = (f"{median(turns):,.0f} Mbit/s" for turns in (ours, theirs))
        yield f"TCP between two hosts, with {mesh.tunnel}", *rates, ratio(ours, theirs)


def main():
    parts = {"mesh": measure_mesh, "wake-ups": measure_wake_ups, "throughput": measure_throughput}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--hosts", type=int, default=25)
    parser.add_argument("--settle", type=float, default=SETTLE_S, help="seconds before the idle cost is measured")
    parser.add_argument("--idle", type=float, default=240, help="seconds for which it is measured")
    parser.add_argument("--rounds", type=int, default=25, help="turns of each program in `throughput`")
    options = parser.parse_args()
    if not shutil.which("mmdebstrap"):
        raise SystemExit("mmdebstrap is missing; run `sh scripts/packages.sh mmdebstrap:mmdebstrap`")
    nebula_version = run([*nebula_command("nebula"), "-version"]).split()[-1]
    # An installed package has its bytecode, too.
    subprocess.run(
        [sys.executable, "-m", "compileall", "-qq", "weavemesh", "gossip", "ipam_crdt"], cwd=PROJECT, check=False
    )
    rows = []
    for name in [options.only] if options.only else parts:
        with lab_keeping_logs() as lab:
            rows += parts[name](lab, options)
    headers = "", f"weavemesh {__version__}", f"Nebula {nebula_version}", "ratio"
    print(tabulate(rows, headers, tablefmt="github", disable_numparse=True))


if __name__ == "__main__":
    main()
