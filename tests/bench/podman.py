"""Benchmark of Podman 5 in the network `weavemesh`, compared with a bridge network of its own that has aardvark-dns.

Goal: the median `podman start` takes no longer than in the bridge network, with and without a policy and a published
port. With a range of 10,000 ports, where most of the time is Podman's own, it takes at most 2 s. The benchmark also
times `podman stop`, a container without a network, and how long a policy takes to admit a client to a container that
has started. All containers take turns, in one run on one machine of the lab.

`make bench-podman`, or `python -m tests.bench.podman [ROUNDS]` as root in the project's environment.
"""

import sys
import time
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass
from statistics import median
from tempfile import TemporaryDirectory

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.throughput import ratio
from tests.toolkit.agent import share_secret, start_mesh
from tests.toolkit.conda import conda_program
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.podman import IMAGE, podman_on

ROUNDS = 21
RANGE_START_MS_MAX = 2000
MESH, BRIDGE = "weavemesh", "wm-bridge"
CLOSED_PORT = 81
POLICY = """
policies:
  web: {for: app=web, in: [{from: app=friend, ports: tcp/81}]}
  closed: {for: app=closed, in: none}
"""
"""Without `closed`, no labels could deny the client, so it would be admitted before they are known."""
PROBE_TIMEOUT_S = 0.005
"""The resolution of the time until a policy admits the client."""


@dataclass(frozen=True)
class Subject:
    """A container that is started and stopped in each round."""

    name: str
    network: str
    publish: str | None = None
    """The value of `--publish`."""
    address: str | None = None
    """A fixed address lets the client connect without asking Podman first."""


RANGE = "10000-19999:10000-19999/udp"
PAIRS = (
    (Subject("mesh", MESH, address="10.32.0.77"), Subject("bridge", BRIDGE)),
    (Subject("mesh-published", MESH, "8001:80", "10.32.0.78"), Subject("bridge-published", BRIDGE, "8002:80")),
)
RANGES = Subject("mesh-range", MESH, RANGE, "10.32.0.79"), Subject("bridge-range", BRIDGE, RANGE)
NO_NETWORK = Subject("no-network", "none")
"""It shows Podman's own share of the time, and has no goal."""
SUBJECTS = (*(subject for pair in PAIRS for subject in pair), *RANGES, NO_NETWORK)


def create_containers(podman):
    podman("network", "create", BRIDGE)
    common = "--label=app=web", "--stop-timeout=0", f"--cgroup-parent=/{podman.machine.cgroup}"
    for subject in SUBJECTS:
        options = [f"--name={subject.name}", f"--network={subject.network}"]
        options += [f"--publish={subject.publish}"] if subject.publish else []
        options += [f"--ip={subject.address}"] if subject.address else []
        podman("create", *common, *options, IMAGE)
    # A host that is in use has running containers, so no measured start has to create the bridge and its DNS server.
    for network in (MESH, BRIDGE):
        podman.start(f"steady-{network}", network=network)
    assert podman.machine.processes("aardvark-dns"), "the bridge network has no DNS server"


def elapsed_ms(function, *arguments):
    began = time.perf_counter()
    function(*arguments)
    return (time.perf_counter() - began) * 1000


def wait_until_admitted(friend, address):
    wait_until(lambda: friend.reaches(address, CLOSED_PORT, seconds=PROBE_TIMEOUT_S), what="admission", interval_s=0)


def wait_until_quiet(machine):
    """Wait for the agent's `inspect` and for Podman's cleanup, which would otherwise slow down the next command."""

    def is_quiet():
        return {*machine.processes("^[^ ]*(podman|netavark/weavemesh) ")} <= {*machine.processes("podman.* events ")}

    wait_until(is_quiet, what="Podman's processes to end")


def measure(podman, friend, rounds):
    """Return the milliseconds of each round, by the subject's name and the step."""
    times_ms = defaultdict(list)
    for turn in range(rounds):
        for subject in SUBJECTS[:: -1 if turn % 2 else 1]:
            times_ms[subject.name, "start"].append(elapsed_ms(podman, "start", subject.name))
            if subject.address:
                times_ms[subject.name, "admission"].append(elapsed_ms(wait_until_admitted, friend, subject.address))
            wait_until_quiet(podman.machine)
            times_ms[subject.name, "stop"].append(elapsed_ms(podman, "stop", subject.name))
            wait_until_quiet(podman.machine)
    return times_ms


def print_times(title, times_ms):
    """Print the table. Return the goals, and whether each was reached."""
    rows = [
        [
            subject.name,
            *(median(times_ms[subject.name, step] or [0]) or None for step in ("start", "admission", "stop")),
        ]
        for subject in SUBJECTS
    ]
    print(tabulate(rows, headers=[f"median ms, {title}", "start", "then until admitted", "stop"], floatfmt=".0f"))
    print()
    claims = []
    for pair in PAIRS:
        ours, theirs = (times_ms[subject.name, "start"] for subject in pair)
        is_reached = median(mesh / bridge for mesh, bridge in zip(ours, theirs, strict=True)) <= 1
        claims.append((f"{title}, {pair[0].name} starts in {ratio(ours, theirs)} of the bridge's time ≤ 1", is_reached))
    ours, theirs = (times_ms[subject.name, "start"] for subject in RANGES)
    sentence = f"{title}, mesh-range starts in {ratio(ours, theirs)} of the bridge's time, {median(ours):.0f} ms"
    return [*claims, (f"{sentence} ≤ {RANGE_START_MS_MAX}", median(ours) <= RANGE_START_MS_MAX)]


@contextmanager
def podman_in_mesh():
    """The agent's state is on this machine's disk. The lab's files are in memory, where fsync costs nothing."""
    aardvark = conda_program("aardvark-dns")
    with TemporaryDirectory(prefix="wm-state-", dir=PROJECT / "build") as state, lab_keeping_logs() as lab:
        host, _ = lab.lan("host", "outside")
        host.environment["CONTAINERS_HELPER_BINARY_DIR"] = str(aardvark.parent)
        host.run("mount", "--bind", "--mkdir", state, "/var/lib/weavemesh")
        share_secret(host)
        with podman_on(host) as podman:
            start_mesh(host)
            create_containers(podman)
            yield podman


def main(rounds):
    with podman_in_mesh() as podman:
        friend, _ = podman.machine.add_container("friend")
        claims = print_times("without a policy", measure(podman, friend, rounds))
        podman.machine.apply_policy(POLICY)
        claims += print_times("with a policy", measure(podman, friend, rounds))
    for sentence, is_reached in claims:
        print(f"{'reached' if is_reached else 'MISSED'}: {sentence}")
    return 0 if all(is_reached for _, is_reached in claims) else 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS))
