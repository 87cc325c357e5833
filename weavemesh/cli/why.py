"""`weavemesh why` and `weavemesh netcheck`: explain paths and NATs in sentences."""

import argparse
import os

from weavemesh.cli.output import agent_of, print_json
from weavemesh.status.explain import netcheck
from weavemesh.status.settled_status import settled_status
from weavemesh.status.why import explain


def explain_path(arguments: argparse.Namespace) -> int:
    """Print why packets between two peers take their path, and whether policies allow them."""
    client = agent_of(arguments)
    if arguments.other and "KUBERNETES_SERVICE_HOST" in os.environ and "WEAVEMESH_NODE_NAME" in os.environ:
        from weavemesh.kube.why import explain_on_node

        return _print(arguments, explain_on_node(client, arguments.one, arguments.other, arguments.port))
    return _print(arguments, explain(client, arguments.one, arguments.other, arguments.port))


def check_network(arguments: argparse.Namespace) -> int:
    """Print at which addresses other peers see this host."""
    return _print(arguments, netcheck(settled_status(agent_of(arguments))))


def _print(arguments: argparse.Namespace, sentences: list[str]) -> int:
    if arguments.json:
        print_json(sentences)
    else:
        print("\n".join(sentences))
    return 0
