"""Runs etcd, PostgreSQL and nginx across three hosts, first undisturbed and then disturbed: make bench-apps

Each host has clients of all three, which connect by name and under policies. The command fails if a step fails, an
established connection breaks, etcd holds an election, or a request fails while its client's own agent runs.
"""

import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tabulate import tabulate

from tests.bench.agent_logs import KEPT_LOGS, lab_keeping_logs
from tests.bench.apps.clients import TIMEOUT_S, clients_in
from tests.bench.apps.containers import add_container, start_hosts
from tests.bench.apps.disturbances import Disturbances
from tests.bench.apps.report import Run
from tests.bench.apps.servers import Etcd, running_nginx, start_postgres
from tests.toolkit.agent import logged_internal_errors, resolve, wait_until_well
from tests.toolkit.lab import LabError, wait_until

UNDISTURBED_S = 20
TIMELINE = KEPT_LOGS / "wm-apps-timeline.txt"


def measure(containers, *, etcd, is_disturbed):
    clients, disturbances = [], Disturbances([container.machine for container in containers])
    for index, container in enumerate(containers):
        # Each client uses the etcd member of another host.
        clients += clients_in(container, etcd_name=etcd.members[index - 1].name)
    term, lost_streams, began = etcd.term(), etcd.lost_streams(), time.monotonic()
    with ThreadPoolExecutor(len(clients)) as pool:
        tasks = [pool.submit(client.run) for client in clients]
        try:
            wait_until(lambda: all(client.requests for client in clients), what="the first request of each client")
            if is_disturbed:
                disturbances.run()
            else:
                time.sleep(UNDISTURBED_S)
            # A request that is stuck now needs this long to fail.
            time.sleep(TIMEOUT_S)
        finally:
            for client in clients:
                client.stop()
    for task in tasks:
        task.result()
    return Run(
        began=began,
        ended=time.monotonic(),
        clients=clients + disturbances.new_clients,
        disturbances=disturbances,
        elections=etcd.term() - term,
        lost_streams=etcd.lost_streams() - lost_streams,
    )


def check_mesh(hosts, *, client):
    """Raise LabError unless the agents are healthy, and each server's policy denies a port that it does not list."""
    wait_until_well(*hosts)
    if errors := [line for host in hosts for line in logged_internal_errors(host)]:
        raise LabError(errors[0])
    for name in ("wm-db", "wm-web", "wm-etcd2"):
        if not (addresses := resolve(client, name)):
            raise LabError(f"{name} has no address")
        if client.reaches(addresses[0], 1, seconds=0.5):
            raise LabError(f"no policy protects {name}")


def show(runs):
    columns = [run.figures() for run in runs.values()]
    rows = [[label, *(column.get(label, "") for column in columns)] for label in columns[-1]]
    print(tabulate(rows, headers=["", *runs], colalign=("left", "right", "right")))
    TIMELINE.parent.mkdir(parents=True, exist_ok=True)
    TIMELINE.write_text("".join(f"{name}\n{run.timeline()}" for name, run in runs.items()))
    print(f"the steps, failures and stalls are in {TIMELINE}", flush=True)


def main():
    with lab_keeping_logs() as lab:
        print("starting three hosts and their servers", flush=True)
        hosts = start_hosts(lab)
        etcd, runs = Etcd(hosts), {}
        start_postgres(hosts[1])
        with running_nginx(hosts[2]):
            containers = [add_container(host, f"{host.name}-client", app="client") for host in hosts]
            check_mesh(hosts, client=containers[0])
            for name in ("undisturbed", "disturbed"):
                print(f"measuring the {name} run", flush=True)
                runs[name] = measure(containers, etcd=etcd, is_disturbed=name == "disturbed")
            show(runs)
            check_mesh(hosts, client=containers[0])
        if not all(run.meets_targets() for run in runs.values()):
            raise LabError("a connection broke, etcd held an election, or a request failed while its agent ran")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except (LabError, OSError, subprocess.SubprocessError, pytest.skip.Exception) as error:
        sys.exit(f"failed: {error}")
    except KeyboardInterrupt:
        sys.exit("failed: interrupted")
