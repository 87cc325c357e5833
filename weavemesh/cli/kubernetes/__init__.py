"""Commands that weavemesh's own pods run on Kubernetes. Their logic is in `weavemesh.kube`."""

import click

from weavemesh.cli.shared.command import LazyGroup

_COMMANDS = {
    "agent": "run the agent of this node",
    "boot-guard": "install the unit that guards this node while it boots",
    "wireguard": "run wireguard-go for the agent if the kernel has no WireGuard",
    "uninstall": "remove weavemesh from this node when its pods are deleted",
}


@click.group(cls=LazyGroup, package=__name__, sections={"Commands": _COMMANDS})
def kubernetes() -> None:
    """Commands that weavemesh's own pods run on Kubernetes (see `weavemesh manifest`).

    Set `weavemesh up` options through environment variables. Other nodes are discovered through the API server.
    """
