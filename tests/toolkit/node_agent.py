"""Real agents that count as Kubernetes nodes, on machines without Kubernetes. A test tells them the nodes itself.

This is for what they do in the kernel, which `tests/kubernetes` cannot try with the kernel's WireGuard.
"""

import sys
from contextlib import suppress
from pathlib import Path

from tests.toolkit.lab import wait_until
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_NODES, ClusterPoliciesRequest
from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes

_PROJECT = Path(__file__).resolve().parents[2]
_LOG = "/run/weavemesh/agent.log"


def start_node(machine, *targets, **variables):
    """Start an agent on the node with the machine's name, and wait until it is ready.

    The variable WM_TEST_NODE can name another node, as "cluster/name".
    """
    _start(machine, targets, variables)
    # A node attaches no pod until it knows the cluster's policies. This cluster has none so far.
    if machine.run("test", "-e", "/var/lib/weavemesh/policies", check=False).returncode != 0:
        machine.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(), namespaces={}))


def start_told_host(machine):
    """Start the agent of a plain host, which a test can nevertheless tell about pods and a cluster's policies."""
    _start(machine, (), {"WM_TEST_NODE": ""})


def _start(machine, targets, variables):
    def is_ready():
        with suppress(UserError):
            return machine.agent.ask(READY).ready

    script = f'mkdir -p /run/weavemesh; cd "$0"; setsid "$@" </dev/null >>{_LOG} 2>&1 &'
    program = sys.executable, "-m", "tests.toolkit.node_process"
    machine.run("sh", "-c", script, str(_PROJECT), *program, *targets, env=variables)
    wait_until(is_ready, what="the node's agent")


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
        machine.agent.ask(SET_NODES, ClusterNodes(nodes=nodes))
