"""Benchmark: what a large, changing Kubernetes cluster costs one agent, and what the agent costs the API server.

    python -m tests.bench.busy_api_server [--nodes 500] [--policies 1000] [--source CHECKOUT]

It needs the programs of `python -m tests.kubernetes install`. The API server, etcd and one agent with the manifest's
permissions are real. The other nodes are light peers with 50 pods each, which share one control link. The real node has
30 pods. A change counts as enforced when a connection between two of them gets the new verdict. The CPU time of a
change is what the agent uses beyond its idle load, without wireguard-go.
"""

import argparse
import json
import os
import signal
import tempfile
import time
from collections import Counter
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.busy_api_server import cluster, objects
from tests.bench.busy_api_server.api_server import ApiServer
from tests.bench.busy_api_server.cluster import NAMESPACES, NODES, OWN_NODE
from tests.bench.busy_cluster import memory_mib, profiled, signature_check_s
from tests.bench.light_peers import CpuTimer, measure_idle
from tests.toolkit.agent import logged_internal_errors, share_secret
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.light_peers import UNDERLAY

LOCAL_PODS = 30
SERVER, CLIENT = 0, 7
"""The applications of the two local pods whose connection shows the verdict. Usually, it is denied."""
PORT = 7000
ROUNDS = 6
SPARE_APPLICATIONS = range(10, 10 + ROUNDS)
TAIL_S = 1.0
"""How long the agent may go on working after a change."""
IDLE_S = 10
HEARTBEATS = 500
"""As many as 500 quiet kubelets send in five minutes, or busy ones in ten seconds."""
SPARE_NODE = "spare-{}"


def show(label, value):
    print(f"  {label:<44}{value}", flush=True)


class Benchmark:
    def __init__(self, api, host, pid):
        self.api, self.host, self.pid = api, host, pid
        self.check_s = signature_check_s()
        self.idle_share = 0.0
        self.pods = {}

    @contextmanager
    def measuring(self, label, *, count=1):
        """Print the cost of each of the block's `count` changes. The block may add durations to the yielded list."""
        requests, sent_bytes = self.api.agent_requests(), self.api.sent_bytes()
        timer, durations_s = CpuTimer(self.pid), []
        yield durations_s
        cpu_s = (timer.spent_s() - self.idle_share * timer.elapsed_s()) / count
        figures = [
            f"{1000 * cpu_s:.2f} ms of CPU time ({cpu_s / self.check_s:.0f} signature checks)",
            f"{(self.api.sent_bytes() - sent_bytes) / count / 1024:.1f} KiB",
            f"{(self.api.agent_requests() - requests).total() / count:.1f} requests",
        ]
        if durations_s:
            figures.append(f"enforced after {median(durations_s):.2f} s, at most {max(durations_s):.2f} s")
        show(label, ", ".join(figures))

    def show_memory(self, label):
        now, peak = (memory_mib(self.pid, field) for field in ("VmRSS", "VmHWM"))
        show(label, f"{now:.0f} MiB, at the peak {peak:.0f} MiB; the pod requests {cluster.requested_memory()}")

    def show_collections(self):
        """Print the collector's longest pause. A full collection is rare, so also force one."""
        pauses_s = cluster.collections_s(self.host)
        share = sum(pauses_s) / time.clock_gettime(~self.pid << 3 | 2)
        show("the longest garbage collection", f"{1000 * max(pauses_s):.0f} ms; all took {share:.1%} of the CPU time")
        count = len(cluster.collections_s(self.host, generations=[2]))
        os.kill(self.pid, signal.SIGUSR2)
        forced_s = wait_until(lambda: cluster.collections_s(self.host, generations=[2])[count:], what="a collection")
        show("a forced full collection", f"{1000 * forced_s[0]:.0f} ms; Python had started {count} by itself")

    def show_requests(self, requests):
        show("", ", ".join(f"{count} {kind}" for kind, count in sorted(requests.items())))

    def start(self):
        ready_s = cluster.wait_until_ready(self.host)
        cpu_s = time.clock_gettime(~self.pid << 3 | 2)
        show("until the new node is ready", f"{ready_s:.1f} s, {cpu_s:.1f} s of CPU time")
        show("from the API server", f"{self.api.sent_bytes() / 2**20:.1f} MiB")
        self.show_requests(self.api.agent_requests())
        self.show_memory("memory")

    def join(self, peers, count):
        """Let all other nodes join the mesh. Return their names."""
        peers.say(f"hosts {count - 1}")
        peers.say("tunnels")
        peers.begin("nodes")
        nodes = json.loads(peers.until("nodes").removeprefix("nodes"))
        peers.until("said")
        ring = self.host.status()["ipam"]["ring_id"]
        with self.measuring("a node registers in a crowd", count=count):
            for number, (name, peer, address, mesh_address) in enumerate(nodes):
                self.api.request("POST", NODES, objects.node(name, address))
                cluster.annotate(self.api, name, peer=peer, address=mesh_address, ring=ring)
                self.api.request("DELETE", f"{NODES}/{SPARE_NODE.format(number)}")
            time.sleep(TAIL_S)
        peers.say("pods")
        self.pods = {number: cluster.start_pod(self.api, self.host, number) for number in range(LOCAL_PODS)}
        self.settle()
        return [name for name, *_ in nodes]

    def settle(self):
        wait_until(lambda: measure_idle(self.pid, 2) < 0.08, what="an idle agent")
        self.idle_share = measure_idle(self.pid, IDLE_S)
        show("idle", f"{100 * self.idle_share:.1f} % of a core")

    def change_nodes(self, names):
        with self.measuring("a kubelet reports its status", count=HEARTBEATS):
            for number in range(HEARTBEATS):
                # A patch that repeats the time of the last one would change nothing.
                if number % len(names) == 0:
                    time.sleep(1)
                self.api.request("PATCH", f"{NODES}/{names[number % len(names)]}/status", objects.heartbeat())
        with self.measuring("a node gets a label that no policy uses", count=ROUNDS):
            for name in names[:ROUNDS]:
                self._change("PATCH", f"{NODES}/{name}", {"metadata": {"labels": {"example.com/patched": "true"}}})
        with self.measuring("a Node object is created", count=ROUNDS):
            for number in range(ROUNDS):
                self._change("POST", NODES, objects.node(SPARE_NODE.format(number), str(UNDERLAY[-2 - number])))
        with self.measuring("a Node object is deleted", count=ROUNDS):
            for number in range(ROUNDS):
                self._change("DELETE", f"{NODES}/{SPARE_NODE.format(number)}")

    def change_policies(self):
        known = {"namespaceSelector": {"matchLabels": {"example.com/owner": objects.namespace_of(CLIENT)}}}
        self._prepare(partial(self._set_port, known))
        self._toggle("a policy gets another port", partial(self._set_port, known))
        self._toggle("a new selector for one namespace", partial(self._set_selector, known["namespaceSelector"]))
        self._toggle("a new selector for all namespaces", partial(self._set_selector, {}))
        granted = {"namespaceSelector": {"matchLabels": {"example.com/access": "granted"}}}
        self._set_policy({"from": [granted], "ports": [{"port": PORT}]})
        self._prepare(self._set_namespace_label)
        self._toggle("a namespace gets a label that a policy uses", self._set_namespace_label)
        self._toggle("a policy gets a new named port", self._set_named_port)
        self._toggle("a new selector matches every pod", self._set_broad_selector)
        with self.measuring("a policy is deleted", count=ROUNDS):
            for application in SPARE_APPLICATIONS:
                self._change("DELETE", f"{cluster.policies_in(application)}/app-{application}")
        with self.measuring("a policy is created", count=ROUNDS):
            for application in SPARE_APPLICATIONS:
                self._change("POST", cluster.policies_in(application), objects.policy(application))
        with self.measuring("a namespace is created", count=ROUNDS):
            for number in range(ROUNDS):
                self._change("POST", NAMESPACES, objects.namespace(f"preview-{number}"))

    def restart_api_server(self):
        requests = self.api.agent_requests()
        with self.measuring("the API server restarts"):
            self.api.restart()
            # Each watch that ends with "too old" is followed by a list.
            wanted = Counter(("list nodes", "list networkpolicies", "list namespaces", "list pods"))
            wait_until(lambda: self.api.agent_requests() - requests >= wanted, what="the agent's lists")
            time.sleep(3 * TAIL_S)
        self.show_requests(self.api.agent_requests() - requests)

    def finish(self):
        self.show_memory("memory")
        self.show_collections()
        problems = self.host.status()["problems"]
        show("problems", len(problems))
        for problem in problems:
            show("", f"{problem['code']}: {problem['sentence']}")
        if logged_internal_errors(self.host):
            raise SystemExit("failed: the agent has logged internal errors")

    def _change(self, method, path, body=None):
        self.api.request(method, path, body)
        time.sleep(TAIL_S)

    def _prepare(self, change):
        """Open and close the connection once, so that earlier changes are not measured with the next ones."""
        for is_open in (True, False):
            change(0, is_open)
            wait_until(partial(self._has_verdict, is_open), what="the first verdicts")

    def _toggle(self, label, change):
        """Let `change(round, is_open)` open and close the connection in turn."""
        with self.measuring(label, count=ROUNDS) as durations_s:
            for number in range(ROUNDS):
                is_open = number % 2 == 0
                assert not self._has_verdict(is_open)
                change(number, is_open)
                began = time.monotonic()
                wait_until(partial(self._has_verdict, is_open), what=label, interval_s=0.01)
                durations_s.append(time.monotonic() - began)
                time.sleep(TAIL_S)

    def _has_verdict(self, is_open):
        return self.pods[CLIENT].reaches(str(self.pods[SERVER].ipv4), PORT, seconds=0.02) == is_open

    def _set_policy(self, rule):
        self.api.request("PUT", f"{cluster.policies_in(SERVER)}/app-{SERVER}", objects.policy(SERVER, rule))

    def _set_port(self, peer, _, is_open):
        self._set_policy({"from": [peer], "ports": [{"port": PORT if is_open else PORT + 1}]})

    def _set_selector(self, namespaces, number, is_open):
        names = [f"new-{number}", f"app-{CLIENT}" if is_open else "nobody"]
        selector = {"matchExpressions": [{"key": objects.NAME_LABEL, "operator": "In", "values": names}]}
        self._set_policy(
            {"from": [{"namespaceSelector": namespaces, "podSelector": selector}], "ports": [{"port": PORT}]}
        )

    def _set_named_port(self, number, is_open):
        self._set_policy({"ports": [{"port": f"new-{number}"}, {"port": PORT if is_open else PORT + 1}]})

    def _set_broad_selector(self, number, is_open):
        selector = {"matchExpressions": [{"key": objects.NAME_LABEL, "operator": "NotIn", "values": [f"new-{number}"]}]}
        self._set_port({"namespaceSelector": {}, "podSelector": selector}, number, is_open)

    def _set_namespace_label(self, _, is_open):
        labels = {"example.com/access": "granted" if is_open else None}
        self.api.request("PATCH", f"{NAMESPACES}/{objects.namespace_of(CLIENT)}", {"metadata": {"labels": labels}})


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.bench.busy_api_server")
    parser.add_argument("--nodes", type=int, default=500)
    parser.add_argument("--policies", type=int, default=objects.APPLICATIONS)
    parser.add_argument("--source", type=Path, default=PROJECT, help="the checkout whose agent is measured")
    parser.add_argument("--profile", help="write the stacks that py-spy samples during the changes to this file")
    options = parser.parse_args()
    others = options.nodes - 1
    with tempfile.TemporaryDirectory(prefix="wm-") as folder, lab_keeping_logs() as lab:
        host, crowd, control = lab.lan("host", "crowd", "control")
        share_secret(host, crowd)
        host.ip("route", "add", str(UNDERLAY), "via", "192.0.2.2")
        crowd.ip("route", "add", "local", str(UNDERLAY), "dev", "lo")
        api = ApiServer(control, "192.0.2.3", Path(folder))
        cluster.install(api, policies=options.policies)
        api.request("POST", NODES, objects.node(OWN_NODE, "192.0.2.1"))
        # The peers can only join a running agent. Until they have, other Node objects fill the cluster.
        for number in range(others):
            api.request("POST", NODES, objects.node(SPARE_NODE.format(number), str(UNDERLAY[-2 - number])))
        cluster.prepare_node(api, host)
        print(
            f"{options.nodes} nodes, {options.policies} policies; a signature check: {1e6 * signature_check_s():.0f} µs"
        )
        with cluster.node_agent(host, options.source) as pid:
            benchmark = Benchmark(api, host, pid)
            benchmark.start()
            with inventor(crowd, "192.0.2.1", program="tests.bench.busy_api_server.peers") as peers:
                names = benchmark.join(peers, others)
                with profiled(pid, options.profile):
                    benchmark.change_nodes(names)
                    benchmark.change_policies()
                benchmark.restart_api_server()
                benchmark.finish()


if __name__ == "__main__":
    main()
