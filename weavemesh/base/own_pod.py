"""Detects whether this process runs in a pod of the DaemonSet, where Kubernetes starts and stops the agent."""

import os
from typing import Final

from weavemesh.base.node_remedies import OTHER_AGENT

NODE_VARIABLE: Final = "WEAVEMESH_NODE_NAME"


def is_in_pod() -> bool:
    return NODE_VARIABLE in os.environ


WORKLOAD: Final = "pod" if is_in_pod() else "container"
"""What this host's messages call the things that it connects."""


def with_node_note(remedy: str, note: str) -> str:
    """Return the remedy, followed in a pod by a note on what differs on Kubernetes."""
    return f"{remedy}; on Kubernetes, {note}" if remedy and note and is_in_pod() else remedy


def remedy_here(*, on_a_host: str, on_a_node: str) -> str:
    """Choose between two remedies. That for a node names only commands that the kubectl plugin has."""
    return on_a_node if is_in_pod() else on_a_host


def other_agent_remedy(*, on_a_host: str) -> str:
    """Return advice on how to resolve a conflict with a second agent on this host.

    Outside Kubernetes, return `on_a_host`. In a pod, advise stopping the agent that was started outside Kubernetes.
    """
    return OTHER_AGENT if is_in_pod() else on_a_host
