"""What one member costs the others if it sends all it can, as root: python -m tests.bench.flooding_member [ATTACK…].

Each attack gets a new mesh of three agents. `tests/toolkit/inventor.py` is linked with the first one for a minute. The
load and the growth in memory are those of the worst agent; its wireguard-go is counted apart. The times of honest work
are medians, and their reference is the same mesh before the attack. `usual` is an honest mesh of a thousand hosts.
"""

import os
import statistics
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from itertools import count

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import addresses_of, file_of, path_of, resolve, share_secret, wait_until_well
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import Machine, wait_until

ATTACK_S, LATER_S, IDLE_S = 60, 60, 20
LONG_NAMES = "names 1024 {random}"
ARRIVED = "pause 12"
"""A flood would keep the member's own hosts out."""
ATTACKS = {
    "usual": ("hosts 1000", "names 110 web-{host}-{entry}"),
    "long-names": ("hosts 1000", ARRIVED, LONG_NAMES, "flood 60 names"),
    "one-name": ("hosts 100", "pause 4", "names 1024 db", "flood 60 names"),
    "long-records": ("hosts 1000", ARRIVED, "pad", "flood 60 records"),
    "new-hosts": ("hosts 1000", ARRIVED, "flood 60 hosts"),
    "askers": ("askers 400", LONG_NAMES, "flood 60 names records unicasts"),
    "strangers": ("flood 60 strangers unicasts",),
    "everything": ("hosts 3500", ARRIVED, LONG_NAMES, "flood 60 names records hosts strangers unicasts"),
}
NO_DIRECT_PATH = (
    "table inet wm_cut { chain in { type filter hook input priority 0; ip saddr 192.0.2.2 udp dport 6783 drop; }; }"
)


class Usage:
    """Processor time and memory of some processes since this was made."""

    def __init__(self, processes: list[tuple[Machine, int]]) -> None:
        self._files = [file_of(machine, f"/proc/{pid}/stat") for machine, pid in processes]
        self._began, self._before = time.monotonic(), self._read()

    def _read(self) -> list[tuple[float, float]]:
        stats = (file.read_text().rpartition(")")[2].split() for file in self._files)
        ticks, page = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
        return [((int(it[11]) + int(it[12])) / ticks, int(it[21]) * page / 2**20) for it in stats]

    def load(self) -> float:
        pairs = zip(self._read(), self._before, strict=True)
        return max((now[0] - then[0] for now, then in pairs), default=0) / (time.monotonic() - self._began)

    def grown_mib(self) -> float:
        return max((now[1] - then[1] for now, then in zip(self._read(), self._before, strict=True)), default=0)


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


class Honest:
    """What users do meanwhile."""

    def __init__(self, machines: list[Machine]) -> None:
        self._one, self._two, self._three = machines
        self._numbers = count()

    def measure(self, for_s: float) -> dict[str, float]:
        times: dict[str, list[float]] = {"ADD": [], "name": [], "status": [], "relay": []}
        until = time.monotonic() + for_s
        for turn in count():
            if time.monotonic() + 5 > until:
                break
            pod = self._one.add_netns(f"pod{next(self._numbers)}")
            times["ADD"].append(seconds(pod.add))
            times["name"].append(seconds(partial(wait_until, partial(resolve, self._two, pod.name), what="the name")))
            if turn % 4 == 0:
                times["status"].append(seconds(partial(self._one.weavemesh, "status", check=False)))
            if turn == 3:
                times["relay"].append(self._relay())
            time.sleep(3)
        time.sleep(max(0, until - time.monotonic()))
        return {name: statistics.median(its) for name, its in times.items()}

    def _relay(self) -> float:
        """From the loss of the direct path between two hosts to a ping through the attacked one."""
        self._three.nft(NO_DIRECT_PATH)
        pings = partial(self._two.answers, self._address, seconds=0.2)
        took = seconds(partial(wait_until, pings, what="the relay"))
        self._three.nft("delete table inet wm_cut")
        return took

    def prepare(self) -> None:
        self._address = addresses_of(self._three)[0]
        wait_until(lambda: path_of(self._two, self._three) == ("direct", "live"), what="the direct path")


def naming(machines: list[Machine]) -> int:
    """On how many hosts `status` reports that a host sends too much."""
    return sum("sends too much" in machine.weavemesh("status", check=False).stdout for machine in machines)


def run(name: str) -> None:
    with lab_keeping_logs() as lab:
        *machines, hostile = lab.lan("one", "two", "three", "hostile")
        share_secret(*machines, hostile)
        for machine in machines:
            machine.weavemesh("up", *(["192.0.2.1"] if machine is not machines[0] else []))
        wait_until_well(*machines)
        agents = [(machine, machine.status()["agent"]["pid"]) for machine in machines]
        devices = [(machine, pid) for machine in machines for pid in machine.processes("^[^ ]*wireguard-go")]
        honest = Honest(machines)
        honest.prepare()
        before = honest.measure(25)
        honest.prepare()
        idle = Usage(agents)
        time.sleep(IDLE_S / 2)
        idle_load = idle.load()
        with inventor(hostile, "192.0.2.1") as member:
            usage, device = Usage(agents), Usage(devices)
            threading.Thread(target=lambda: [*map(member.begin, ATTACKS[name])], daemon=True).start()
            during = honest.measure(ATTACK_S)
            print(f"{name}: {usage.load():.1%} of a core, {usage.grown_mib():+.1f} MiB", end="")
            print(f" (wireguard-go {device.load():.1%}, {device.grown_mib():+.0f} MiB)")
            print("   ", ", ".join(f"{it} {1000 * during[it]:.0f} ms ({1000 * before[it]:.0f})" for it in before))
            print(f"    status names it on {naming(machines)} of 3 hosts")
        time.sleep(LATER_S)
        later = Usage(agents)
        time.sleep(IDLE_S)
        print(
            f"    a minute later: {later.load():.1%} of a core ({idle_load:.1%}), {usage.grown_mib():+.1f} MiB,", end=""
        )
        print(f" named on {naming(machines)} hosts", flush=True)


if __name__ == "__main__":
    for attack in sys.argv[1:] or ATTACKS:
        run(attack)
