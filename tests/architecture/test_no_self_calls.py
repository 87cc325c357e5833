"""The agent's services call each other directly. Only other processes use its socket."""

import ast
import importlib.util
from pathlib import Path

import grimp
import pytest

ROOTS = "weavemesh.agent.agent", "weavemesh.agent.foreground", "weavemesh.kube.agent"
"""Together with what they import, these are all the code that an agent runs."""
SERVERS = {"weavemesh.agent.agent", "weavemesh.api.agent_process", "weavemesh.containers.cni.service"}
"""The modules that name the agent's sockets in order to listen on them."""


def ways_to_the_agent(module):
    """Return how a module gets at the agent's local API: by creating a client, or by the name of the socket."""
    tree = ast.parse(Path(importlib.util.find_spec(module).origin).read_text())
    found = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("ApiClient"):
            found.add("client")
        if isinstance(node, ast.Name | ast.Attribute) and ast.unparse(node).endswith("SOCKET_NAME"):
            found.add("socket")
    return found


@pytest.fixture(scope="module")
def agent_modules():
    graph = grimp.build_graph("weavemesh", cache_dir=None)
    return {module for root in ROOTS for module in (root, *graph.find_upstream_modules(root))}


def test_the_agent_has_no_client_for_its_own_api(agent_modules):
    found = {module: ways for module in agent_modules if (ways := ways_to_the_agent(module))}
    # This ApiClient is that of the `kubernetes` package.
    assert found.pop("weavemesh.kube.cluster_client") == {"client"}
    assert found == {module: {"socket"} for module in SERVERS}


def test_the_search_finds_the_client_of_a_command():
    assert ways_to_the_agent("weavemesh.cli.shared.invocation") == {"client", "socket"}
