"""Benchmark: how soon a change of a pod's readiness shows in the DNS of another cluster.

    python -m tests.bench.exports [--rounds 10]

It needs the image and the programs of Kubernetes, which `make bench-kubernetes` prepares. The time starts when a watch
of the pod reports the change, and the goal is 2 s. The reference is a watch of the EndpointSlice in the pod's own
cluster, on which kube-proxy and CoreDNS depend, too.
"""

import argparse
import os
import subprocess
import threading
import time
from queue import Queue
from statistics import median

from tests.kubernetes.pod import apply, look_up, pods_of
from tests.kubernetes.product import Mesh, cloud_options
from tests.kubernetes.two_clusters import set_ready, shop, two_clusters
from tests.toolkit.lab import running, wait_until
from tests.toolkit.pages import blocks

NAME = "db.shop.east.svc.mesh.internal"
_POD_IS_READY = '{.status.conditions[?(@.type=="Ready")].status}'


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.bench.exports")
    parser.add_argument("--rounds", type=int, default=10)
    rounds = parser.parse_args().rounds
    with two_clusters() as (east, west):
        client = join(east, west)
        with (
            watch(east, "pod/db", path=_POD_IS_READY) as pod,
            watch(east, "endpointslices", path="{.endpoints[0].conditions.ready}") as slices,
        ):
            pod_changes, slice_changes = changes(pod), changes(slices)
            in_dns, in_slice = [], []
            for is_ready in (False, True) * rounds:
                threading.Thread(target=set_ready, args=(east,), kwargs={"is_ready": is_ready}).start()
                began = pod_changes.get(timeout=60)
                wait_until(lambda want=is_ready: bool(look_up(west, client, NAME)) == want, what=NAME, interval_s=0.01)
                in_dns.append(time.monotonic() - began)
                in_slice.append(slice_changes.get(timeout=60) - began)
                time.sleep(1)
    for what, times in (("the other cluster's CoreDNS", in_dns), ("the EndpointSlice", in_slice)):
        print(f"until {what} has the change: {median(times):.2f} s, at most {max(times):.2f} s")
    print(f"{os.cpu_count()} processors, load {os.getloadavg()[0]:.1f} at the end")


def join(east, west):
    """Install weavemesh in both clusters, and export east's Service. Return a pod of west that resolves it."""
    first = Mesh(east, *cloud_options(east), "--cluster-name", "east")
    joining = ("--cluster-name", "west", "--join", east.public_address("n1"))
    second = Mesh(west, *cloud_options(west), *joining, secret=first.secret)
    for mesh in (first, second):
        corefile = mesh.cluster.kubeadm.corefile()
        mesh.cluster.kubeadm.write_corefile(f"{corefile}\n{blocks('docs/guides/dns.md', 'Kubernetes')[0].text}")
        mesh.install()
        mesh.wait()
        apply(mesh.cluster, *shop())
    east.kubectl("-n", "shop", "label", "service", "db", "weavemesh.io/export=true")
    (client,) = pods_of(west, "web")
    west.kubeadm.wait_for_dns()
    wait_until(lambda: look_up(west, client, NAME), what=NAME)
    return client


def watch(cluster, objects, *, path):
    words = cluster.control.kubectl_command("-n", "shop", "get", objects, "--watch", "-o", f'jsonpath={path}{{"\\n"}}')
    return running(cluster.control.machine.start(*words, stdout=subprocess.PIPE))


def changes(process):
    """Wait for a watch's first line. Return a queue with the time of each later line that differs from the last."""
    times, last = Queue(), process.stdout.readline()

    def read():
        nonlocal last
        for line in process.stdout:
            if line != last:
                times.put(time.monotonic())
            last = line

    threading.Thread(target=read, daemon=True).start()
    return times


if __name__ == "__main__":
    main()
