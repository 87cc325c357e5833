"""Tells where the DNS queries of Docker containers go: past the mesh's DNS server, or even past their egress rules."""

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.containers.docker import daemon
from weavemesh.containers.docker.engine_api import Container
from weavemesh.containers.docker.internal_networks import RESOLV_CONF, is_older
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import resolv_conf
from weavemesh.policy.codes import EGRESS_BYPASSED

_WITHOUT_RESOLVER: Final = frozenset(("bridge", "host", "none"))
"""The networks in which a container does not get Docker's own DNS server."""


def without_mesh_dns(containers: Iterable[Container]) -> list[str]:
    """Return the IDs of the containers whose resolvers do not include the mesh's. This call may block.

    The file in a container only names Docker's own server, so this derives the resolvers as Docker does. A container
    that mounts a resolv.conf is left out, because Docker's settings do not apply to it.
    """
    doubtful = [
        container
        for container in containers
        if str(GATEWAY_IPV4) not in (container.host_config.dns or ())
        and all(mount.destination != RESOLV_CONF for mount in container.mounts or ())
    ]
    is_default = bool(doubtful) and str(GATEWAY_IPV4) in _default_servers()
    return sorted(container.id for container in doubtful if container.host_config.dns or not is_default)


def bypasses(denied: Iterable[Container], *, internal_networks: Collection[str], docker_version: str) -> list[Problem]:
    """Return a problem if dockerd sends the queries of containers whose rules deny DNS. This call may block.

    dockerd queries a server that it has taken from the host's resolv.conf in the host's network namespace, where
    nothing tells whose query it is. Before Docker 28, it does so only for a server on a loopback address. Since Docker
    26, it does not for a container that has only internal networks.
    """
    spared = _WITHOUT_RESOLVER.union(() if is_older(docker_version, than=(26, 0, 0)) else internal_networks)
    names = sorted(each.name for each in denied if not each.host_config.dns and each.endpoints.keys() - spared)
    if not names or daemon.settings().get("dns"):
        return []
    if is_older(docker_version, than=(28, 0, 0)) and not any(ip.is_loopback for ip in resolv_conf.read().servers):
        return []
    them = "them" if names[1:] else "it"
    return [
        EGRESS_BYPASSED(
            f"egress rules do not apply to the DNS queries of {abridged(names, at_most=3)}, "
            "because dockerd sends these from the host",
            remedy=f"create {them} again with the options of `weavemesh dns-args`, or use `weavemesh compose`",
            subject=names[0],
        )
    ]


def _default_servers() -> Sequence[object]:
    """Return the resolvers of a container without `--dns`: those of dockerd's settings, or else the host's."""
    servers = daemon.settings().get("dns")
    if isinstance(servers, list) and servers:
        return servers
    return [str(server) for server in resolv_conf.read().servers]
