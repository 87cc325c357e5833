"""Containers of Debian sid's Docker on two hosts: python -m tests.bench.compose, as root.

- The throughput to the outside of a container that no policy selects, beside one with egress rules. The reference is
  a container on the other host, which has no policy. They take turns, as in `throughput`.
- The time from dockerd's event until the other host no longer resolves a replica.
"""

import subprocess
import time
from functools import partial
from statistics import median

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.throughput import Connection, compare, namespace_of
from tests.toolkit.agent import resolve, share_secret, start_mesh
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import running, wait_until

CHECK = ("--health-cmd=cat /www/index.html", "--health-interval=1s", "--health-retries=1")


def throughput(dockers, outside):
    dockers[0].machine.write_file("/run/policy.yaml", "policies: {shut: {for: app=shut, out: none}}")
    dockers[0].machine.weavemesh("policy", "apply", "/run/policy.yaml")
    dockers[0].start("shut", "--label=app=shut")
    connections = []
    for docker in dockers:
        docker.start("free")
        docker.namespace("free")
        ends = namespace_of(docker.machine, "free"), namespace_of(outside)
        connections.append(Connection("", *ends, "192.0.2.3"))
    print("throughput, of that without policies:", compare(*connections))


def withdrawal_s(docker, observer, event, *command):
    def has(count):
        return len(resolve(observer, "api")) == count

    docker.start("replica", "--network-alias=api", *CHECK)
    wait_until(partial(has, 2), what="both replicas")
    follow = ("docker", "events", f"--since={time.time()}", f"--filter=event={event}", "--format={{.TimeNano}}")
    with running(docker.machine.start(*follow, stdout=subprocess.PIPE)) as events:
        with docker.machine.start("docker", *command):
            wait_until(partial(has, 1), what="one replica", interval_s=0.05)
            gone_at = time.time()
        took_s = gone_at - int(events.stdout.readline()) / 1e9
    docker("rm", "-f", "replica")
    return took_s


def main():
    with lab_keeping_logs() as lab:
        one, other, outside = lab.lan("one", "other", "outside")
        share_secret(one, other)
        with dockerd(one, is_current=True) as first, dockerd(other, is_current=True) as second:
            start_mesh(one, other)
            throughput((first, second), outside)
            second.start("steady", "--network-alias=api")
            for case in ("health_status exec replica busybox rm /www/index.html", "kill stop replica"):
                times = [withdrawal_s(first, other, *case.split()) for _ in range(5)]
                print(f"gone after the event {case.split()[0]}: {median(times):.2f} s, at most {max(times):.2f} s")


if __name__ == "__main__":
    main()
