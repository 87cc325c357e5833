"""Measures paths between peers: how fast they are found and replaced, and what a relay costs.

Run as root: `.venv/bin/python -m tests.bench.paths [part …]` with the parts first, cut, relay, standstill, move,
throughput, mtu and probes. The part probes is a simulation (`probe_count.py`). The others run in namespaces on this
machine. They use wireguard-go, unless the kernel has WireGuard (`python -m tests.vm run -m 768 -- .venv/bin/python
tests/bench/paths.py mtu`). The reference for the relay is the direct tunnel between the same two hosts in the same run.
"""

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.probe_count import PEERS, USED, checks_per_second, probes_per_second
from tests.toolkit.agent import mtu_of, path_of
from tests.toolkit.lab import Machine, running, wait_until
from tests.toolkit.nat import KINDS, NatKind, NatLab, is_direct_possible
from tests.toolkit.pings import Pings
from tests.toolkit.transfer import Transfer

Rows = list[tuple[str, str, str]]
"""Description, result and goal."""


@contextmanager
def scene() -> Iterator[NatLab]:
    with lab_keeping_logs() as lab:
        yield NatLab(lab)


def start_agents(nats: NatLab, *machines: Machine) -> None:
    nats.up(nats.hub)
    for machine in machines:
        nats.up(nats.equip(machine))


def wait_for_path(one: Machine, other: Machine, via: str) -> None:
    wait_until(lambda: path_of(one, other) == path_of(other, one) == (via, "live"), seconds=30, what=f"a path {via}")


def first_packet(kind: NatKind, other_kind: NatKind) -> tuple[float, float | None]:
    """Seconds from the end of `up` to the first answer, and from the start of the agent to the direct path."""
    with scene() as nats:
        one, other = nats.internet.behind("one", kind), nats.internet.behind("other", other_kind)
        start_agents(nats, one)
        address = nats.overlay_address(one)
        nats.equip(other)
        nats.up(other)
        began = time.monotonic()
        wait_until(lambda: other.answers(address, seconds=0.2), seconds=20, what="an answer", interval_s=0.05)
        first = time.monotonic() - began
        if not is_direct_possible(kind, other_kind):
            wait_for_path(one, other, "hub")
            return first, None
        wait_for_path(one, other, "direct")
        return first, direct_after_s(other, one)


def direct_after_s(machine: Machine, other: Machine) -> float:
    """Seconds from the start of the agent until the path to the other became direct for the last time, from its log."""
    status = machine.status()
    (name,) = [peer["name"] for peer in status["peers"] if peer["nickname"] == other.name]
    log = [
        dict(word.partition("=")[::2] for word in line.split()) for line in machine.run("cat", LOG).stdout.splitlines()
    ]
    (start,) = [line["time"] for line in log if line.get("event") == "agent-started"]
    direct = [line["time"] for line in log if line.get("peer") == name and line.get("via") == "direct"]
    return seconds_of(direct[-1]) - seconds_of(start)


LOG = "/run/weavemesh/agent.log"


def seconds_of(text: str) -> float:
    hours, minutes, seconds = text[11:-1].split(":")
    return int(hours) * 3600 + int(minutes) * 60 + float(seconds)


def measure_first() -> Rows:
    rows: Rows = []
    for index, kind in enumerate(KINDS):
        for other_kind in KINDS[index:]:
            first, direct = first_packet(kind, other_kind)
            found = "relayed" if direct is None else f"direct {direct:.1f} s after the agent's start"
            rows.append(
                (f"{kind} + {other_kind}", f"first answer {first:.2f} s after up; {found}", "≤ 1 s; direct ≤ 5 s")
            )
    return rows


def measure_cut() -> Rows:
    with scene() as nats:
        one, other = nats.internet.public("one"), nats.internet.public("other")
        start_agents(nats, one, other)
        wait_for_path(one, other, "direct")
        ends = nats.internet.address(one), nats.internet.address(other)
        address = nats.overlay_address(other)
        time.sleep(3)
        with Pings(one, address) as run:
            time.sleep(3)
            for source, destination in (ends, ends[::-1]):
                nats.internet.block(source, destination)
            wait_for_path(one, other, "hub")
            time.sleep(3)
        gap = run.longest_gap_s()
        with Pings(one, address) as run:
            time.sleep(1)
            run.mark()
            for source, destination in (ends, ends[::-1]):
                nats.internet.unblock(source, destination)
            healed = time.monotonic()
            wait_until(lambda: path_of(one, other)[0] == "direct", seconds=90, what="the direct path", interval_s=0.05)
            healed = time.monotonic() - healed
            time.sleep(3)
        return [
            ("direct path cut under 100 pings a second: longest gap", f"{gap:.2f} s", "≤ 3 s"),
            ("cut ended: direct again after", f"{healed:.1f} s", "≤ 60 s"),
            ("pings lost after the end of the cut", f"{run.lost_since_mark()}", "0"),
        ]


def measure_failed_relay(how: str) -> tuple[str, str, str]:
    with scene() as nats:
        one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
        second = nats.internet.public("second")
        start_agents(nats, second, one, other)
        wait_until(lambda: path_of(one, other)[1] == "live", seconds=30, what="the tunnel")
        address = nats.overlay_address(other)
        time.sleep(5)
        relay = {"hub": nats.hub, "second": second}[str(path_of(one, other)[0])]
        with Pings(one, address) as run:
            time.sleep(3)
            if how == "agent only":
                relay.run("kill", "-9", str(relay.status()["agent"]["pid"]))
                time.sleep(25)
            else:
                relay.ip("link", "set", "wan", "down")
                time.sleep(10)
        via = path_of(one, other)[0]
        what = f"relay {relay.name} in use killed ({how}): longest gap"
        return what, f"{run.longest_gap_s():.2f} s, then over {via}", "≤ 3 s"


def measure_relay() -> Rows:
    return [measure_failed_relay(how) for how in ("agent and machine", "agent only")]


def measure_standstill() -> Rows:
    rows: Rows = []
    with scene() as nats:
        one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
        start_agents(nats, one, other)
        relayed, direct = nats.overlay_address(other), nats.overlay_address(nats.hub)
        for machine in (one, other, nats.hub):
            wait_for_path(one, other, "hub")
            pids = [str(pid) for pid in machine.processes("wireguard-go|weavemesh")]
            with Pings(one, relayed, interval_s=0.1) as run, Pings(one, direct, interval_s=0.1) as reference:
                run.wait_for_more()
                machine.run("kill", "-STOP", *pids)
                machine.nft("table inet wm-paused { chain pre { type filter hook prerouting priority -400; drop; }; }")
                time.sleep(40)
                machine.nft("delete table inet wm-paused")
                machine.run("kill", "-CONT", *pids)
                resumed = time.time()
                time.sleep(30)
            gaps = [
                max(
                    b - a
                    for a, b in pairwise([resumed, *(at for at, _ in pings.answers() if at > resumed), resumed + 30])
                )
                for pings in (run, reference)
            ]
            measured = f"longest pause after it: relayed {gaps[0]:.1f} s, direct {gaps[1]:.1f} s"
            rows.append((f"{machine.name} stands still for 40 s", measured, "≤ 3 s"))
    return rows


def measure_move() -> Rows:
    with scene() as nats:
        one, other = nats.internet.public("one"), nats.internet.public("other")
        start_agents(nats, one, other)
        wait_for_path(one, other, "direct")
        with Pings(other, nats.overlay_address(one)) as run:
            time.sleep(3)
            nats.internet.renumber(one)
            time.sleep(8)
        return [("a peer gets another address: longest gap", f"{run.longest_gap_s():.2f} s", "≤ 3 s")]


def iperf(one: Machine, other: Machine, address: str) -> float:
    """TCP throughput from one to the other in Mbit/s."""
    with running(other.start("iperf3", "-s", "-1", "-B", address)):
        wait_until(lambda: "5201" in other.run("ss", "-ltn").stdout, seconds=10, what="iperf3 to listen")
        result = json.loads(one.run("iperf3", "-c", address, "-t", "5", "-J").stdout)
    return float(result["end"]["sum_received"]["bits_per_second"]) / 1e6


def cpu_s(machine: Machine) -> float:
    """Processor time in seconds that its agent has used."""
    pid = machine.status()["agent"]["pid"]
    fields = machine.run("cat", f"/proc/{pid}/stat").stdout.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / 100


def measure_throughput() -> Rows:
    with scene() as nats:
        one, other = nats.internet.public("one"), nats.internet.public("other")
        start_agents(nats, one, other)
        wait_for_path(one, other, "direct")
        address = nats.overlay_address(other)
        ends = nats.internet.address(one), nats.internet.address(other)
        figures: dict[str, list[float]] = {"direct": [], "hub": []}
        spent: dict[str, list[float]] = {"direct": [], "hub": []}
        for _ in range(2):
            for via in ("direct", "hub"):
                change: Callable[[str, str], None] = nats.internet.unblock if via == "direct" else nats.internet.block
                if path_of(one, other)[0] != via:
                    for source, destination in (ends, ends[::-1]):
                        change(source, destination)
                    wait_for_path(one, other, via) if via == "hub" else wait_until(
                        lambda: path_of(one, other)[0] == "direct", seconds=90, what="the direct path"
                    )
                    time.sleep(2)
                before = cpu_s(nats.hub)
                figures[via].append(iperf(one, other, address))
                spent[via].append(cpu_s(nats.hub) - before)
        direct, relayed = max(figures["direct"]), max(figures["hub"])
        return [
            ("TCP over the direct tunnel", f"{direct:.0f} Mbit/s", "reference"),
            ("TCP over a relay", f"{relayed:.0f} Mbit/s = {relayed / direct:.2f} of it", "≥ 0.70"),
            (
                "CPU of the hub's agent while it forwards / does not",
                f"{min(spent['hub']):.2f} s / {min(spent['direct']):.2f} s",
                "equal",
            ),
        ]


TRANSFER_BYTES = 100_000_000
MTU_ROUNDS = 5
NARROW_BYTES = 1300


def wait_for_mtu(one: Machine, other: Machine, packet_bytes: int) -> None:
    wait_until(
        lambda: mtu_of(one, other) == mtu_of(other, one) == (packet_bytes, True),
        seconds=40,
        what=f"packets of {packet_bytes}",
    )


def measure_mtu_change(nats: NatLab, one: Machine, other: Machine, number: int) -> tuple[float, int]:
    """The MTU of a path shrinks during a transfer between new pods. Return its longest pause, and the MTU that was
    found.
    """
    wait_for_mtu(one, other, 1420)
    a, b = one.add_pod(f"a{number}"), other.add_pod(f"b{number}")
    with Transfer(a, b, str(b.ipv4), total_bytes=TRANSFER_BYTES) as transfer:
        transfer.wait_for(TRANSFER_BYTES * 3 // 10, seconds=60)
        time.sleep(0.19 * number)  # at another moment between two probes
        for machine in (one, other):
            nats.internet.set_mtu(machine, NARROW_BYTES)
        stall_s, _ = transfer.finish(seconds=120)
    wait_until(lambda: mtu_of(one, other)[1], seconds=10, what="an MTU that is proven")
    found = mtu_of(one, other)[0]
    for machine in (one, other):
        nats.internet.reset_mtu(machine)
        machine.weavemesh("stop")
    for machine in (one, other):
        machine.weavemesh("up")
    return stall_s, found


def measure_mtu() -> Rows:
    rows: Rows = []
    for has_fragments in (True, False):
        with scene() as nats:
            one, other = nats.internet.public("one"), nats.internet.public("other")
            start_agents(nats, one, other)
            wait_for_path(one, other, "direct")
            if not has_fragments:
                for machine in (one, other):
                    nats.internet.drop_fragments(machine)
            results = [measure_mtu_change(nats, one, other, number) for number in range(MTU_ROUNDS)]
            datapath = one.status()["encryption"]["datapath"]
        how = "fragments arrive" if has_fragments else "fragments are lost"
        stalls = ", ".join(f"{stall_s:.2f}" for stall_s, _ in results)
        sizes = ", ".join(sorted({str(found) for _, found in results}))
        what = f"100 MB, {datapath}, MTU reduced to {NARROW_BYTES} bytes without ICMP, {how}: longest pauses"
        rows.append((what, f"{stalls} s; MTU then {sizes}", "≤ 3 s each"))
    return rows


def measure_probes() -> Rows:
    busy, idle = probes_per_second()
    known = f"{PEERS} peers, {USED} of them in use"
    open_checks, nat_checks = checks_per_second("none"), checks_per_second("port-restricted")
    return [
        (f"probes and answers through tunnels, {known}, sent", f"{busy:.1f} a second", "≤ 30"),
        ("the same for a host that uses no tunnel", f"{idle:.1f} a second", "none set"),
        ("with connectivity checks and their answers, without NATs", f"{busy + open_checks:.1f} a second", "≤ 30"),
        (
            "the same for a host behind a NAT, whose checks keep the mapping",
            f"{busy + nat_checks:.1f} a second",
            "none set",
        ),
    ]


PARTS: dict[str, Callable[[], Rows]] = {
    "first": measure_first,
    "cut": measure_cut,
    "relay": measure_relay,
    "standstill": measure_standstill,
    "move": measure_move,
    "throughput": measure_throughput,
    "mtu": measure_mtu,
    "probes": measure_probes,
}


def main(names: list[str]) -> None:
    for name in names or list(PARTS):
        rows = PARTS[name]()
        print(f"\n{name}")
        width = max(len(row[0]) for row in rows)
        for what, measured, goal in rows:
            print(f"  {what:<{width}}  {measured}  (goal: {goal})", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
