"""Decides which ports on Docker's bridges `cutoff` takes down, and how it marks them. This module does no I/O."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from weavemesh.containers.cni.manual_attachment import docker_attachment
from weavemesh.containers.pods.model import DOCKER_IDENT, pod_link_of
from weavemesh.linux.netlink.veths import Veth, bridge_ports_beside

_ALIAS: Final = "cut off by weavemesh:"


class Cut(NamedTuple):
    """A bridge port to take down."""

    port: Veth
    alias: str
    """The port's new alias. It ends with the container's name if the next agent has to reconnect it to the mesh."""
    container: str


def cuts(ends: Mapping[str, Veth], *, is_temporary: bool) -> list[Cut]:
    """Return a cut for each bridge port among `ends` that belongs to a Docker container in the mesh."""
    planned = []
    for name, end in ends.items():
        pod = pod_link_of(name, end.alias)
        if pod is None or pod.ident is None:
            continue
        uses_driver = pod.ident.startswith(DOCKER_IDENT)
        if not uses_driver and docker_attachment(pod.ident) is None:
            continue
        # `down` removes the Docker network `weavemesh`, so only the alias remembers who was in it.
        alias = _ALIAS + pod.label if uses_driver and is_temporary else _ALIAS
        planned += [Cut(port, alias, pod.display_name) for port in bridge_ports_beside(name, ends).values()]
    return planned


def is_cut_off(port: Veth) -> bool:
    return port.alias.startswith(_ALIAS)


def waiting_containers(ends: Mapping[str, Veth]) -> set[str]:
    """Return the names in the aliases of the ports that are cut off. An alias without a name adds the empty string."""
    return {end.alias.removeprefix(_ALIAS) for end in ends.values() if is_cut_off(end)}
