"""weavemesh on a cluster: installs it, and asks its agents for their status."""

import json
import subprocess
import uuid
from functools import cached_property, partial
from typing import Any

from tests.kubernetes.clouds import OneToOneCloud
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import BIN, LabError
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.kube.manifest import _with_secret, render

NAMESPACE = "weavemesh"
MANIFESTS = PROJECT / "deploy" / "kubernetes"
_AGENT = "weavemesh kubernetes agent$"
READY_S = 180.0
ROLLOUT_S = 400.0


def manifest_with_secret(*options: str, secret: str | None = None) -> str:
    """The output of `weavemesh manifest` with these options and the image in dist/, and this secret or a new one."""
    command = [BIN / "weavemesh", "manifest", "--image", name_of(project_image()), *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise LabError(done.stderr)
    secret = secret or ClusterSecret.generate().text()
    # With --join, the header has other advice than the one that `render` replaces.
    return _with_secret(done.stdout, secret) if "--join" in options else render(done.stdout, secret=secret)


def uninstalling_manifest() -> str:
    return render((MANIFESTS / "uninstall.yaml").read_text(), image=name_of(project_image()))


def cloud_options(cluster: Cluster) -> list[str]:
    """The options of `weavemesh manifest` that the guide's recipe for cloud machines has."""
    networks = [f"--node-network={cloud.network}" for cloud in cluster.clouds if cloud]
    return [f"--api-server={cluster.public_address('n1')}:6443", *networks]


def annotate_endpoints(cluster: Cluster) -> None:
    """Tell the agents the public address of each node that has a 1:1 NAT, as that recipe does."""
    for name in cluster.nodes:
        if isinstance(cluster.cloud_of(name), OneToOneCloud):
            cluster.kubectl("annotate", "node", name, f"weavemesh.io/endpoint={cluster.public_address(name)}")


class Mesh:
    """weavemesh on a cluster."""

    def __init__(self, cluster: Cluster, *options: str, secret: str | None = None) -> None:
        """`options` are those of `weavemesh manifest`. Without `secret`, the mesh gets a new one."""
        self.cluster = cluster
        self.secret = secret or ClusterSecret.generate().text()
        self._options = options

    @cached_property
    def manifest(self) -> str:
        return manifest_with_secret(*self._options, secret=self.secret)

    def install(self) -> None:
        """Apply the manifest, without waiting."""
        self.cluster.apply(self.manifest)

    def wait(self) -> None:
        """Wait until all nodes and all agents are ready. Kubernetes may show the agents as ready only later."""
        words = ("wait", "--for=condition=Ready", "nodes", "--all", f"--timeout={READY_S:g}s")
        self.cluster.kubectl(*words, timeout_s=READY_S + 10)
        for name in self.cluster.nodes:
            wait_until(partial(self.is_ready, name), seconds=READY_S, what=f"the agent of {name}")

    def wait_for_rollout(self) -> None:
        """Wait until Kubernetes has updated all agents."""
        words = ("rollout", "status", "daemonset/weavemesh", f"--timeout={ROLLOUT_S:g}s")
        self.cluster.kubectl("-n", NAMESPACE, *words, timeout_s=ROLLOUT_S + 10)

    def agent_pod(self, node: str) -> str:
        """The name of the agent's pod on a node."""
        found = self.cluster.kubectl(
            *("-n", NAMESPACE, "get", "pods", f"--field-selector=spec.nodeName={node},status.phase=Running"),
            *("-l", "app.kubernetes.io/component=agent", "-o", "name"),
        ).split()
        return found[0] if found else ""

    def run(self, node: str, *arguments: str, check: bool = True) -> str:
        """`weavemesh …` in the agent's pod on a node, as a user runs it."""
        return self.cluster.kubectl(
            "-n", NAMESPACE, "exec", self.agent_pod(node), "--", "weavemesh", *arguments, check=check
        )

    def run_on_node(self, node: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """The same through the node's container runtime, which needs neither the API server nor the kubelet."""
        machine = self.cluster.nodes[node].machine
        # The control group of a container has the container's id as its name.
        groups = [f"/proc/{pid}/cgroup" for pid in machine.processes(_AGENT)[:1]]
        container = machine.run("grep", "-m1", "/kubepods/", *groups, check=False).stdout.strip().rpartition("/")[2]
        execute = ("ctr", "-n", "k8s.io", "tasks", "exec", "--exec-id", f"wm{uuid.uuid4().hex}", container or "none")
        return machine.run(*execute, "weavemesh", *arguments, check=False)

    def status(self, node: str) -> Any:
        """The decoded output of `weavemesh status --json`. Raises LabError if no agent runs on the node."""
        done = self.run_on_node(node, "status", "--json")
        if not done.stdout:
            raise LabError(f"{node} has no status: {done.stderr}")
        return json.loads(done.stdout)

    def is_ready(self, node: str) -> bool:
        """Whether the agent has joined the mesh."""
        printed = self.run_on_node(node, "status", "--json").stdout
        return bool(printed) and json.loads(printed)["agent"]["ready"]

    def agent_pid(self, node: str) -> int:
        """The process id of the agent, as seen on the node."""
        (pid,) = self.cluster.nodes[node].machine.processes(_AGENT)
        return pid

    def kill_agent(self, node: str) -> int:
        """Returns its process id. The kubelet starts it again, each time later."""
        pid = self.agent_pid(node)
        self.cluster.nodes[node].machine.run("kill", "-9", str(pid))
        return pid

    def wait_for_restart(self, node: str, killed: int) -> None:
        """Wait until another agent is ready."""

        def is_restarted() -> bool:
            pids = self.cluster.nodes[node].machine.processes(_AGENT)
            return bool(pids) and killed not in pids and self.is_ready(node)

        wait_until(is_restarted, seconds=READY_S, what=f"the agent of {node} to be started again")

    def wait_for_peers(self, count: int) -> None:
        """Wait until each agent has live tunnels to all others."""
        for name in self.cluster.nodes:
            wait_until(partial(self._has_live, name, count - 1), seconds=READY_S, what=f"{count} peers of {name}")

    def rings(self) -> dict[str, str]:
        """The address ring of each node, from the annotations."""
        listed = json.loads(self.cluster.kubectl("get", "nodes", "-o", "json"))["items"]
        return {
            one["metadata"]["name"]: one["metadata"].get("annotations", {}).get("weavemesh.io/ring", "")
            for one in listed
        }

    def describe(self) -> str:
        """The state of all pods, and the ends of the agents' logs."""
        run = partial(self.cluster.kubectl, check=False)
        agents = run("-n", NAMESPACE, "get", "pods", "-l", "app.kubernetes.io/component=agent", "-o", "name").split()
        logs = [f"{pod}:\n{run('-n', NAMESPACE, 'logs', '--tail=25', pod)}" for pod in agents]
        return "\n".join([run("get", "nodes,pods", "-A", "-o", "wide"), *logs])

    def _has_live(self, node: str, count: int) -> bool:
        # An agent requests little CPU time, so it may not answer while other clusters start.
        if not (printed := self.run_on_node(node, "status", "--json").stdout):
            return False
        peers = json.loads(printed)["peers"]
        return [peer["tunnel"] for peer in peers if not peer["ourselves"]] == ["live"] * count
