"""Disturbs the mesh with the commands of an operator, and records when each agent was not running."""

import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from threading import Event, Lock

from tests.bench.apps.clients import Client, pgbench
from tests.bench.apps.containers import POLICIES, add_container, remove_container
from tests.toolkit.agent import SECRET_FILE, file_of, kill_agent
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply
from tests.toolkit.slow_agent import agent_pid, cpu_quota, paused

CPU_SHARE, STARVED_S, PAUSED_S = 0.01, 6, 4
STEP_PAUSE_S = 1


class Disturbances:
    def __init__(self, hosts):
        self._hosts = hosts
        # Containers come and go only on the hosts that the current step leaves alone.
        self._locks = {host: Lock() for host in hosts}
        self._has_ended = Event()
        self.steps, self.new_clients = [], []
        self._outages = {host: [] for host in hosts}

    def run(self):
        """Take each host through each step, and then rotate the cluster secret."""
        steps = self._restart, self._rotate_key, self._starve, self._apply_revision, self._kill
        with ThreadPoolExecutor(1) as pool:
            turnover = pool.submit(self._replace_containers)
            try:
                for host in self._hosts:
                    for step in steps:
                        self._take(step, host)
                self._take(self._rotate_secret, self._hosts[0])
            finally:
                self._has_ended.set()
            turnover.result()

    def agent_ran(self, host, request):
        """Return whether the host's agent ran throughout a request. A starved or paused agent counts as running."""
        return not any(request.began < ended and began < request.ended for began, ended in self._outages[host])

    def _take(self, step, host):
        with self._locks[host]:
            self.steps.append((time.monotonic(), f"{step.__name__.replace('_', ' ').strip()} on {host.name}"))
            step(host)
        time.sleep(STEP_PAUSE_S)

    def _restart(self, host):
        began = time.monotonic()
        host.restart_agent()
        self._outages[host].append((began, time.monotonic()))

    def _kill(self, host):
        began = time.monotonic()
        kill_agent(host)
        host.weavemesh("up")
        self._outages[host].append((began, time.monotonic()))

    def _starve(self, host):
        pid = agent_pid(host)
        with cpu_quota(host, CPU_SHARE):
            time.sleep(STARVED_S)
        time.sleep(STEP_PAUSE_S)
        with paused(pid):
            time.sleep(PAUSED_S)

    def _rotate_key(self, host):
        host.weavemesh("rotate-key")

    def _apply_revision(self, _):
        """Change a rule of every server. Only the first host has the admin key."""
        rule = f"{{from: app=client, ports: tcp/{9000 + len(self.steps)}}}"
        apply(self._hosts[0], POLICIES.replace("in: [", f"in: [{rule}, "), "--yes")

    def _rotate_secret(self, first):
        first.weavemesh("secret", "rotate")
        for host in self._hosts:
            if host is not first:
                host.write_file(f"{SECRET_FILE}.next", file_of(first, f"{SECRET_FILE}.next").read_text())
                host.weavemesh("secret", "rotate")
        wait_until(lambda: all(map(_may_forget_secret, self._hosts)), what="all hosts to accept the new secret")
        for host in self._hosts:
            host.weavemesh("secret", "rotate", "--forget")

    def _replace_containers(self):
        """Start containers that use the database immediately, and remove them."""
        for number, host in enumerate(cycle(self._hosts)):
            if self._has_ended.wait(STEP_PAUSE_S):
                return
            if self._locks[host].locked():
                continue
            with self._locks[host]:
                container = add_container(host, f"wm-job{number}", app="client")
                self.new_clients.append(Client("pgbench in a new container", container, pgbench("-t1")))
                self.new_clients[-1].run_once()
                remove_container(container)


def _may_forget_secret(host):
    return all(len(peer["secrets"]) == 2 for peer in host.status()["peers"])
