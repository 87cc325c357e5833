"""Describes how older versions of Docker treat containers in internal networks. This module does no I/O.

Docker's first fix for CVE-2024-29018 stops all forwarding for a container that has only internal networks. Since
26.1.3, Docker again forwards to the servers that such a container can reach itself. Distributions apply the first fix
without changing the version that dockerd reports, so any older version may have it.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.containers.docker.engine_api import Container
from weavemesh.containers.pods.model import GATEWAY_IPV4

RESOLV_CONF: Final = "/etc/resolv.conf"
"""A container that mounts this file bypasses Docker's DNS server."""
REMEDY: Final = "use Docker 26.1.3 or newer, or mount a resolv.conf as in docs/guides/docker.md#internal-networks"


def may_withhold_queries(docker_version: str) -> bool:
    """Return whether this version of dockerd may refuse to forward the DNS queries from internal networks.

    >>> [may_withhold_queries(version) for version in ("20.10.24+dfsg1", "26.1.2", "26.1.3", "28.5.2", "dev")]
    [True, True, False, False, False]
    """
    return is_older(docker_version, than=(26, 1, 3))


def prefers_internal_gateway(docker_version: str) -> bool:
    """Return whether this version of dockerd prefers an internal bridge to `docker_gwbridge` as the default route."""
    return is_older(docker_version, than=(25, 0, 0))


def is_older(version: str, *, than: tuple[int, int, int]) -> bool:
    """Return whether a version of dockerd is known to precede `than`."""
    match = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return match is not None and tuple(map(int, match.groups())) < than


def notes(running: Iterable[Container], *, internal_networks: Collection[str], docker_version: str) -> Iterator[str]:
    """Yield a note if containers use the mesh's DNS server, but Docker may keep their queries from it."""
    names = sorted(
        container.name
        for container in running
        if str(GATEWAY_IPV4) in (container.host_config.dns or ())
        and container.endpoints
        and all(network in internal_networks for network in container.endpoints)
        and all(mount.destination != RESOLV_CONF for mount in container.mounts or ())
    )
    if names and may_withhold_queries(docker_version):
        yield (
            f"Docker {docker_version} might not forward DNS queries from internal networks, so "
            f"{abridged(names, at_most=3)} might not find the mesh's names; {REMEDY}"
        )
