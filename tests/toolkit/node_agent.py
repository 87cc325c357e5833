"""Real agents that count as Kubernetes nodes, on machines without Kubernetes. A test tells them the nodes itself.

This is for what they do in the kernel, which `tests/kubernetes` cannot try with the kernel's WireGuard.
"""

import os
import socket
import sys
from pathlib import Path

from msgspec.structs import replace

from tests.toolkit.lab import wait_until
from weavemesh.agent.agent import run_agent
from weavemesh.agent.foreground import run_in_foreground
from weavemesh.base.types import Endpoint
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options, environment_options, merge
from weavemesh.mesh.directory.requests import SET_NODES, NodeAddresses, NodesRequest
from weavemesh.policy.requests import SET_CLUSTER_POLICIES, ClusterPoliciesRequest

_PROJECT = Path(__file__).resolve().parents[2]
_LOG = "/run/weavemesh/agent.log"


def start_node(machine, *targets, **variables):
    """Start an agent on the node with the machine's name, and wait until it is ready.

    The variable WM_TEST_NODE can name another node, as "cluster/name".
    """
    script = f'mkdir -p /run/weavemesh; cd "$0"; setsid "$@" </dev/null >>{_LOG} 2>&1 &'
    machine.run("sh", "-c", script, str(_PROJECT), sys.executable, "-m", __name__, *targets, env=variables)
    wait_until(lambda: machine.weavemesh("kubernetes", "ready", check=False).returncode == 0, what="the node's agent")
    # A node attaches no pod until it knows the cluster's policies. This cluster has none so far.
    if machine.run("test", "-e", "/var/lib/weavemesh/policies", check=False).returncode != 0:
        machine.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(), namespaces={}))


def stop_node(machine):
    pid = str(machine.status()["agent"]["pid"])
    machine.run("kill", pid)
    wait_until(lambda: machine.run("kill", "-0", pid, check=False).returncode != 0, what="the agent's end")


def tell_nodes(machines, addresses):
    """Tell these machines that the cluster has the nodes in `addresses`, each with its InternalIP addresses."""
    nodes = {
        node.name: NodeAddresses(peer=node.status()["agent"]["name"], internal=internal, addresses=internal)
        for node, internal in addresses.items()
    }
    for machine in machines:
        machine.agent.ask(SET_NODES, NodesRequest(nodes=nodes))


if __name__ == "__main__":
    options = merge(Options(targets=tuple(sys.argv[1:]) or None), environment_options(os.environ))
    config = check(options, state_dir=Path("/var/lib/weavemesh"), run_dir=Path("/run/weavemesh"), environment={})
    config = replace(config, node=os.environ.get("WM_TEST_NODE", f"cluster/{socket.gethostname()}"))
    if health_addr := os.environ.get("WEAVEMESH_HEALTH_ADDR"):
        config = replace(config, health_addr=Endpoint.parse(health_addr))
    run_in_foreground(config, options, run_agent, environment=os.environ, say=sys.stderr.write)
