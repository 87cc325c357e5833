"""Sets up one real agent with containers, policies and connections, among emulated hosts with pods."""

import json
import os
import socket
from contextlib import contextmanager, suppress
from itertools import cycle, islice, product
from pathlib import Path
from typing import NamedTuple

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit import busy_workload
from tests.toolkit.agent import SECRET_FILE, file_of
from tests.toolkit.compose import compose_program
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import BIN, CNI_CONFIG, CNI_PLUGIN, PROJECT, Pod, wait_until
from tests.toolkit.light_peers import UNDERLAY
from weavemesh.mesh.directory.requests import NAMES

SOURCE = Path(os.environ.get("WM_TEST_SOURCE") or PROJECT).resolve()
DIRECTORY = "/run/bench"
"""The working directory of the commands."""
METRICS = "127.0.0.1:6782"
BURST = 100
"""Datagrams that a container sends before it waits for their echoes."""


class Size(NamedTuple):
    hosts: int
    """Other hosts."""
    pods: int
    """On all other hosts together."""
    containers: int
    policies: int
    connections: int


SIZES = {"small": Size(2, 4, 2, 2, 10), "large": Size(300, 15_000, 300, 600, 30_000)}


class Mesh:
    """The measured host, and the program that plays all others."""

    def __init__(self, host, size):
        self.host, self.size = host, size
        self.peers = None

    def shell(self, script):
        """Return the command line that runs a shell script on the host."""
        return self.host.command("sh", "-c", f"cd {DIRECTORY} && {script}")

    def run(self, script):
        return self.host.run("sh", "-c", f"cd {DIRECTORY} && {script}", timeout_s=600).stdout

    def agent_pid(self):
        """Return the agent's process ID as this process sees it, or None if it does not run."""
        with socket.socket(socket.AF_UNIX) as connection, suppress(OSError):
            connection.connect(str(file_of(self.host, "/run/weavemesh/agent.sock")))
            return connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        return None

    def wait_until_complete(self):
        """Wait until the agent knows all pods of the other hosts, and return their addresses."""

        def addresses():
            known = [name.addresses[0] for name in self.host.agent.ask(NAMES) if name.kind == "pod"]
            return known if len(known) >= self.size.pods // self.size.hosts * self.size.hosts else None

        return wait_until(addresses, what="all pods", interval_s=1)

    def write(self, name, content):
        file_of(self.host, f"{DIRECTORY}/{name}").write_text(content)


@contextmanager
def mesh_of(size):
    with lab_keeping_logs() as lab:
        host, crowd = lab.lan("host", "crowd")
        host.environment |= {"PYTHONPATH": str(SOURCE), "PATH": f"{BIN}:{os.environ['PATH']}"}
        host.run("mkdir", DIRECTORY)
        host.ip("route", "add", str(UNDERLAY), "via", "192.0.2.2")
        crowd.ip("route", "add", "local", str(UNDERLAY), "dev", "lo")
        mesh = Mesh(host, size)
        # The emulated hosts accept no control links.
        mesh.run(f"weavemesh set --no-discovery --metrics-addr {METRICS} && weavemesh up --init")
        crowd.write_file(SECRET_FILE, file_of(host, SECRET_FILE).read_text())
        containers = _add_containers(mesh)
        _write_policies(mesh)
        _write_project(mesh)
        mesh.run("weavemesh apply --yes mesh.json")
        with inventor(crowd, "192.0.2.1", program="tests.bench.commands.peers") as mesh.peers:
            for command in (f"hosts {size.hosts}", "tunnels", "neighbours 1 0.1", f"pods {size.pods // size.hosts}"):
                mesh.peers.say(command)
            _connect(mesh, containers, mesh.wait_until_complete())
            yield mesh


def _add_containers(mesh):
    """One script makes all CNI calls, which saves entering the host for each."""
    containers = [Pod(mesh.host, f"container-{number}") for number in range(mesh.size.containers)]
    mesh.write("namespaces", "".join(f"netns add {name}\n" for name in ("spare", *(pod.name for pod in containers))))
    script = ["set -e"]
    for number, pod in enumerate(containers):
        labels = [{"key": key, "value": value} for key, value in busy_workload.labels_of(number).items()]
        config = json.dumps(CNI_CONFIG | {"args": {"cni": {"labels": labels}}})
        variables = pod.cni_variables("ADD", CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAME={pod.name}")
        assignments = " ".join(f"{name}='{value}'" for name, value in variables.items())
        script.append(f"echo '{config}' | {assignments} {CNI_PLUGIN}")
    mesh.write("containers.sh", "\n".join(script))
    mesh.run("ip -batch namespaces && sh containers.sh")
    return containers


def _write_policies(mesh):
    """Write the mesh file, two versions with one more policy, and files for `policy apply`."""
    policies = busy_workload.policies(mesh.size.policies)["policies"]
    one = {"one": {"for": f"{busy_workload.NAME}=service-1", "in": [{"from": "any", "ports": "tcp/81"}]}}
    many = {f"local-{name}": policies[name] for name in islice(policies, len(policies) // 2)}
    deny = {"default-deny": {"for": "any", "in": "none", "out": "none"}}
    files = {"mesh": policies, "changed": policies | one, "deny": policies | deny, "one": one, "many": many}
    for name, content in files.items():
        mesh.write(f"{name}.json", json.dumps({"policies": content}))
    mesh.write("many.names", " ".join(many))


def _write_project(mesh):
    """Write a Compose project with one service for every ten containers, and install Compose."""
    services = {f"service-{number}": {"image": "app"} for number in range(1 + mesh.size.containers // 10)}
    mesh.write("compose.yaml", json.dumps({"services": services}))
    mesh.host.environment["DOCKER_CONFIG"] = f"{DIRECTORY}/docker"
    mesh.run(f"mkdir -p docker/cli-plugins && ln -s {compose_program()} docker/cli-plugins/")


def _connect(mesh, containers, servers):
    """Give each container its share of UDP connections to pods of other hosts. The kernel keeps them for hours."""
    mesh.run("cd /proc/sys/net/netfilter && echo 36000 | tee nf_conntrack_udp_timeout nf_conntrack_udp_timeout_stream")
    targets = cycle((server, port) for port, server in product(range(8000, 8100), servers))
    for container in containers:
        with container.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as udp:
            udp.settimeout(60)
            left = mesh.size.connections // len(containers)
            while burst := [*islice(targets, min(left, BURST))]:
                for target in burst:
                    udp.sendto(b"hello", target)
                for _ in burst:
                    udp.recv(16)
                left -= len(burst)
