"""Pods for the tests: their manifests, and programs of this machine that run in their networks."""

import http.client
import json
import subprocess
from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.image import BOX
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import LabError, NetworkNamespace

WEB_PORT = 8080
"""The web servers answer with the name of their pod at /hostname, and with the client's address at CLIENT_PAGE."""
CLIENT_PAGE = "/cgi-bin/client"
RUNNING_S = 180.0
HTTP_S = 5.0


def web(
    name: str,
    *,
    replicas: int | None = None,
    node: str = "",
    host_port: int | None = None,
    port: int = WEB_PORT,
    host_network: bool = False,
) -> dict[str, object]:
    """Web servers with the label app=NAME: one on each node, or `replicas` of them, on `node` if it is given."""
    published: dict[str, object] = {"containerPort": port}
    if host_port is not None:
        published["hostPort"] = host_port
    container: dict[str, object] = {
        "name": "web",
        "image": BOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", f"echo serving at port {port}; exec httpd -f -p {port} -h /www"],
        "ports": [published],
    }
    pod: dict[str, object] = {
        "terminationGracePeriodSeconds": 0,
        "automountServiceAccountToken": False,
        "hostNetwork": host_network,
        "containers": [container],
    }
    if node:
        pod["nodeSelector"] = {"kubernetes.io/hostname": node}
    kind = {"kind": "DaemonSet"} if replicas is None else {"kind": "Deployment"}
    spec: dict[str, object] = {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
    }
    if replicas is not None:
        spec["replicas"] = replicas
    return {**kind, "apiVersion": "apps/v1", "metadata": {"name": name}, "spec": spec}


def service(name: str, *, node_port: bool = False) -> dict[str, object]:
    """A Service with port 80 for the web servers with this name."""
    spec: dict[str, object] = {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": WEB_PORT}]}
    if node_port:
        spec["type"] = "NodePort"
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def network_policy(name: str, spec: Mapping[str, object], *, namespace: str = "default") -> dict[str, object]:
    metadata = {"name": name, "namespace": namespace}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}


def only_from(server: str, client: str) -> dict[str, object]:
    """A policy that lets only the pods with the label app=CLIENT connect to those with app=SERVER."""
    rule = {"from": [{"podSelector": {"matchLabels": {"app": client}}}]}
    return network_policy(server, {"podSelector": {"matchLabels": {"app": server}}, "ingress": [rule]})


def cluster_ip(cluster: Cluster, name: str) -> str:
    """The address of a Service."""
    return cluster.kubectl("get", "service", name, "-o", "jsonpath={.spec.clusterIP}")


def apply(cluster: Cluster, *objects: Mapping[str, object]) -> None:
    """Apply these objects."""
    cluster.apply(_stream(objects))


def delete(cluster: Cluster, *objects: Mapping[str, object]) -> None:
    """Delete these objects, and wait until their pods are deleted, too."""
    cluster.kubectl("delete", "--ignore-not-found", "--cascade=foreground", "-f", "-", stdin=_stream(objects))


def _stream(objects: Iterable[Mapping[str, object]]) -> str:
    """For a List, kubectl would download and parse the whole description of the API."""
    return "\n".join(map(json.dumps, objects))


@dataclass(frozen=True)
class RunningPod:
    """A running pod."""

    name: str
    node: str
    address: str
    pid: int
    """The id of one of its processes, as seen on the host."""

    @property
    def network(self) -> NetworkNamespace:
        """Its network, for the tools of the lab."""
        return _PodNetwork(self)

    def command(self, *command: str) -> list[str]:
        """The command that runs a program of this machine in the pod's network."""
        return ["nsenter", "-t", str(self.pid), "-n", "--", *command]

    def run(self, *command: str, check: bool = False, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*command), capture_output=True, text=True, check=check, timeout=timeout_s)

    def start(self, *command: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        return subprocess.Popen(
            self.command(*command), stdin=subprocess.DEVNULL, stdout=stdout, stderr=subprocess.STDOUT, text=True
        )

    def answers(self, address: str, *, seconds: float = 2) -> bool:
        """Whether this address answers a ping."""
        return self.run("ping", "-n", "-c1", f"-W{seconds:g}", address).returncode == 0

    def get(self, address: str, path: str, *, port: int = WEB_PORT) -> str:
        """The answer of a web server to a request from this pod. OSError if there is none."""
        return get_from(self.network, address, path, port=port)

    def reaches(self, address: str, *, port: int = WEB_PORT) -> bool:
        """Whether a web server answers."""
        with suppress(OSError):
            return bool(self.get(address, "/hostname", port=port))
        return False


@dataclass(frozen=True)
class _PodNetwork(NetworkNamespace):
    pod: RunningPod

    @property
    def netns(self) -> Path:
        return Path(f"/proc/{self.pod.pid}/ns/net")

    def run(self, *command: str, check: bool = True, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        return self.pod.run(*command, check=check, timeout_s=timeout_s)


def pods_of(cluster: Cluster, app: str, *, count: int | None = None) -> list[RunningPod]:
    """Wait until `count` pods (default: all) with this label run, in any namespace.

    Returns them, sorted by node and name.
    """

    def found() -> list[RunningPod]:
        listed = json.loads(cluster.kubectl("get", "pods", "-A", "-l", f"app={app}", "-o", "json"))["items"]
        running = [pod for item in listed if (pod := _running(cluster, item))]
        return running if len(running) == (len(listed) if count is None else count) else []

    pods = wait_until(found, seconds=RUNNING_S, what=f"the pods of {app} to run")
    return sorted(pods, key=lambda pod: (pod.node, pod.name))


def start_pods(cluster: Cluster, *objects: dict[str, Any]) -> list[RunningPod]:
    """Apply these objects, and wait for their pods."""
    apply(cluster, *objects)
    names = [one["metadata"]["name"] for one in objects if one["kind"] in ("DaemonSet", "Deployment")]
    counts = [one["spec"].get("replicas", len(cluster.nodes)) for one in objects if "template" in one["spec"]]
    return [pod for name, count in zip(names, counts, strict=True) for pod in pods_of(cluster, name, count=count)]


def wait_until_service(pod: RunningPod, address: str, names: Set[str], *, port: int = 80) -> None:
    """Wait until a pod has reached all pods of a Service. kube-proxy adds them one after the other."""
    seen: set[str] = set()

    def look() -> bool:
        with suppress(OSError):
            for _ in range(4 * len(names)):
                seen.add(pod.get(address, "/hostname", port=port))
        return seen == names

    wait_until(look, what=f"answers of {', '.join(sorted(names))} at {address}")


def look_up(cluster: Cluster, pod: RunningPod, name: str, *, kind: str = "A") -> set[str] | None:
    """Return the records that the cluster's DNS gives a pod for a full name; None if no server responds."""
    query = dns.message.make_query(name, kind)
    try:
        response = pod.network.call(lambda: dns.query.udp(query, cluster.installer.dns_service_ip, timeout=HTTP_S))
    except (OSError, dns.exception.Timeout):
        return None
    return {str(record) for rrset in response.answer if rrset.rdtype == query.question[0].rdtype for record in rrset}


def unanswered(pods: Sequence[RunningPod], addresses: Iterable[str]) -> list[str]:
    """Let each pod ping each address. Returns the pairs without an answer, as "pod → address"."""
    wanted = list(addresses)
    script = 'for a in "$@"; do ping -n -q -c1 -W5 "$a" >/dev/null && echo "$a"; done; true'
    started = [pod.start("sh", "-c", script, "sh", *wanted, stdout=-1) for pod in pods]
    lacking = []
    for pod, process in zip(pods, started, strict=True):
        answered = process.communicate(timeout=120)[0].split()
        lacking += [f"{pod.name} on {pod.node} → {address}" for address in wanted if address not in answered]
    return lacking


def get_from(client: NetworkNamespace, address: str, path: str, *, port: int = WEB_PORT) -> str:
    """The response of a web server to a request from a machine or a pod. Raises OSError if there is none."""
    connection = http.client.HTTPConnection(address, port, timeout=HTTP_S)
    try:
        client.call(connection.connect)
        connection.request("GET", path)
        return connection.getresponse().read().decode().strip()
    finally:
        connection.close()


def _running(cluster: Cluster, item: dict[str, Any]) -> RunningPod | None:
    status, meta = item["status"], item["metadata"]
    if status.get("phase") != "Running" or not status.get("podIP") or "deletionTimestamp" in meta:
        return None
    if not all(container.get("ready") for container in status.get("containerStatuses", [])):
        return None
    node = item["spec"]["nodeName"]
    return RunningPod(meta["name"], node, status["podIP"], _pid_of(cluster, node, meta["uid"]))


def _pid_of(cluster: Cluster, node: str, uid: str) -> int:
    """The id of a process of the pod. It is in a control group that is named after the pod."""
    for folder in cluster.nodes[node].cgroup_directory.rglob(f"pod{uid}"):
        for file in folder.glob("*/cgroup.procs"):
            if pids := file.read_text().split():
                return int(pids[0])
    raise LabError(f"the pod {uid} has no process on {node}")
