"""Tells which Docker containers do not send their queries to the mesh's DNS server."""

from collections.abc import Iterable, Sequence

from weavemesh.containers.docker import daemon
from weavemesh.containers.docker.engine_api import Container
from weavemesh.containers.docker.internal_networks import RESOLV_CONF
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import resolv_conf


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


def _default_servers() -> Sequence[object]:
    """Return the resolvers of a container without `--dns`: those of dockerd's settings, or else the host's."""
    match daemon.settings().get("dns"):
        case str(server):
            return [server]
        case [_, *_] as servers:
            return servers
    return [str(server) for server in resolv_conf.read().servers]
