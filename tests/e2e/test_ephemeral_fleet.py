"""Hundreds of ephemeral hosts come and vanish, and nothing grows on the permanent ones.

Only the last records of the hosts remain, up to the limit that decision 0021 states.
"""

import json
import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from gossip.mesh import decode_snapshot
from gossip.record import open_body
from tests.toolkit.agent import SECRET_FILE, file_of, resolve, wait_until_well
from tests.toolkit.lab import Lab, resident_mib, wait_until
from weavemesh.base.state_directory import unseal

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(1700)]

HOST_COUNT = int(os.environ.get("WM_TEST_FLEET", "200"))
BATCH = 4
NAME_COUNT, ADDRESS_COUNT = 7, 30
"""The hosts take turns with these names and addresses, so a new one often meets a silent one with the same."""
STATE = "/var/lib/weavemesh"
RECORD_BYTES_MAX = 1500
"""What each vanished host may add to the file `mesh`."""
MEMORY_MIB_MAX = 26
"""Python keeps the memory that it needed while over a hundred silent hosts still had tunnels, which is up to 21 MiB.

The number of its live objects grows by less than a tenth.
"""
SLACK_BYTES = 200
"""What a file or statement may gain, however many hosts there were: digits, and the names of its last donors."""
SCRAPE = "import urllib.request; print(urllib.request.urlopen('http://127.0.0.1:6782/metrics').read().decode())"
POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: workers}
spec:
  podSelector: {}
  ingress: [{from: [{podSelector: {matchLabels: {app: job}}}]}]
"""
COUNT_PACKETS = """
table inet wm_dead {
    counter sent {}
    chain output { type filter hook output priority 0; ip daddr 192.0.2.100-192.0.2.254 counter name sent; }
}
"""


def come_and_vanish(switch, database, secret, first_number):
    """Start a batch of hosts, each with a container that reaches the address `database`, and switch them off."""

    def work(machine, target):
        machine.write_file(SECRET_FILE, secret)
        machine.weavemesh("up", target, "--ephemeral", "--lease", "1m", timeout_s=300)
        container, _ = machine.add_container("job")
        wait_until(partial(container.answers, database, seconds=1), what=f"a container on {machine.name} to work")

    with Lab() as lab:
        numbers = range(first_number, min(first_number + BATCH, HOST_COUNT))
        machines = [lab.machine(f"worker{number % NAME_COUNT}") for number in numbers]
        for number, machine in zip(numbers, machines, strict=True):
            slot = number % ADDRESS_COUNT
            lab.wire(machine, f"eth0=192.0.2.{100 + slot}/24", switch, f"worker{number}")
            # As in a cloud, an address keeps its MAC address.
            machine.ip("link", "set", "eth0", "address", f"02:00:00:00:01:{slot:02x}")
            switch.ip("link", "set", f"worker{number}", "master", "br0")
        with ThreadPoolExecutor(BATCH) as pool:
            list(pool.map(work, machines, [f"192.0.2.{1 + number % 2}" for number in numbers]))
        for machine in machines:
            lab.power_off(machine)


def tables_of(machine):
    """Return what must be the same before and after."""
    status = machine.status()
    metrics = machine.run(sys.executable, "-c", SCRAPE).stdout.splitlines()
    listed = json.loads(machine.nft("-j", "list", "ruleset"))["nftables"]
    sets = [entry.get("set") or entry["map"] for entry in listed if "set" in entry or "map" in entry]
    lasting_sets = [entry for entry in sets if "timeout" not in entry.get("flags", ())]
    return {
        "problems": status["problems"],
        "notes": [text for label, text in status["lines"] if label == "Note"],
        "peers": sorted(peer["name"] for peer in status["peers"]),
        "targets": [target["address"] for target in status["router"]["targets"]],
        "ring": sorted((entry["nickname"], entry["ranges"]) for entry in status["ipam"]["entries"]),
        "removed": status["ipam"]["gone"],
        "tunnels": sorted(machine.run("wg", "show", "wm0", "allowed-ips").stdout.split()),
        "routes": [sorted(machine.ip(family, "route", "show", "table", "all").splitlines()) for family in ("-4", "-6")],
        "rules": len(listed),
        "sets": {(entry["table"], entry["name"]): len(entry.get("elem", ())) for entry in lasting_sets},
        "pods": sorted(line.split()[0] for line in machine.weavemesh("ps", "--all").stdout.splitlines()),
        "names": [resolve(machine, name) for name in ("job", "worker0", "db-first")],
        "series": sorted(line.rpartition(" ")[0] for line in metrics if not line.startswith("#")),
    }


def file_sizes(machine):
    # A file is written under a temporary name first.
    paths = (path for path in file_of(machine, STATE).rglob("*") if path.is_file() and not path.name.startswith("."))
    return {path.name.removesuffix(".copy"): path.stat().st_size for path in paths}


def statement_size(machine):
    snapshot = decode_snapshot(unseal(file_of(machine, f"{STATE}/mesh").read_bytes()))
    name = machine.status()["agent"]["name"]
    return next(len(open_body(record).addresses) for record in snapshot.records if record.origin == name)


def memory_mib(machine):
    return resident_mib(machine, [machine.status()["agent"]["pid"]])


def has_statement_within(machine, size_bytes):
    return statement_size(machine) <= size_bytes


class Baseline:
    """A permanent host before the first ephemeral one has come."""

    def __init__(self, machine):
        self.tables = tables_of(machine)
        self.file_sizes = file_sizes(machine)
        self.statement_bytes = statement_size(machine)
        self.memory_mib = memory_mib(machine)


def packets_to_the_dead(machine):
    return int(re.search(r"packets (\d+)", machine.nft("list counter inet wm_dead sent"))[1])


def is_quiet(machines):
    """Return whether nothing goes to the dead addresses for longer than the longest pause between two dials."""
    before = list(map(packets_to_the_dead, machines))
    time.sleep(45)
    return list(map(packets_to_the_dead, machines)) == before


def test_hosts_that_come_and_vanish_leave_nothing_behind(lab):
    permanent = first, second = lab.lan("first", "second")
    switch = lab.machines[-1]
    first.weavemesh("up", "--init", "--metrics-addr", "127.0.0.1:6782")
    secret = file_of(first, SECRET_FILE).read_text()
    second.write_file(SECRET_FILE, secret)
    second.weavemesh("up", "192.0.2.1", "--metrics-addr", "127.0.0.1:6782")
    for machine in permanent:
        machine.apply_policy(POLICY)
        machine.nft(COUNT_PACKETS)
    databases = [machine.add_container(f"db-{machine.name}")[1][0].partition("/")[0] for machine in permanent]
    wait_until_well(*permanent)
    before = list(map(Baseline, permanent))

    for number in range(0, HOST_COUNT, BATCH):
        come_and_vanish(switch, databases[number // BATCH % 2], secret, number)

    for machine in permanent:
        wait_until(lambda: len(machine.status()["peers"]) == 2, what="the takeovers", seconds=400)  # noqa: B023
    wait_until(partial(is_quiet, permanent), what="no packets to the dead addresses", seconds=240)
    for machine, start in zip(permanent, before, strict=True):
        assert tables_of(machine) == start.tables
        print(f"{machine.name}: {start.memory_mib:.1f} MiB before, {memory_mib(machine):.1f} MiB after")  # noqa: T201
        assert memory_mib(machine) <= start.memory_mib + MEMORY_MIB_MAX
    for machine, start in zip(permanent, before, strict=True):
        # The agent stores its own record only after a change like this one.
        machine.weavemesh("rotate-key")
        wait_until(
            partial(has_statement_within, machine, start.statement_bytes + SLACK_BYTES), what="a short statement"
        )
    for machine, start in zip(permanent, before, strict=True):
        # The stored ring follows other hosts' transfers only at the next local change or renewal of the lease.
        machine.weavemesh("ipam", "allocate", "probe")
        machine.weavemesh("ipam", "release", "probe")
        # `last-seen` is otherwise written only every ten minutes.
        machine.weavemesh("stop")
        growth = {name: size - start.file_sizes.get(name, 0) for name, size in file_sizes(machine).items()}
        print(f"{machine.name}: the files have grown by {growth}")  # noqa: T201
        assert growth.pop("mesh") <= HOST_COUNT * RECORD_BYTES_MAX
        assert max(growth.values()) <= SLACK_BYTES
