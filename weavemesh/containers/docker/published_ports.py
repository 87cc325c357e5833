"""Reports servers that Docker's published ports cannot reach, because they listen only at their mesh address.

A server does that if it binds its own hostname, as Next.js does by default.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice, takewhile

from weavemesh.base.problem import Problem
from weavemesh.containers.docker import codes
from weavemesh.containers.docker.engine_api import Container
from weavemesh.mesh.directory.model import Entry

_LISTEN = "0A"


def problems(pods: Iterable[Entry], running: Mapping[str, Container]) -> Iterator[Problem]:
    """Yield a problem for each such TCP port. Reading the containers' sockets blocks."""
    for pod in pods:
        container = running.get(pod.description.id) if pod.description and pod.description.bridged else None
        if container is None or not (published := container.host_config.port_bindings):
            continue
        reached = {address.ip.packed for address in pod.bridged}
        for port, addresses in _listeners(container.state.pid).items():
            if f"{port}/tcp" in published and pod.address.packed in addresses and not reached & addresses:
                yield codes.PORT_NOT_PUBLISHED(
                    f"{container.name} listens on port {port} only in the mesh, so its published port is closed",
                    remedy="bind it to 0.0.0.0; for Next.js, set HOSTNAME=0.0.0.0",
                )


def _listeners(pid: int) -> dict[int, set[bytes]]:
    addresses: dict[int, set[bytes]] = {}
    with suppress(OSError), open(f"/proc/{pid}/net/tcp") as table:
        # The kernel lists listening sockets first.
        for fields in takewhile(lambda fields: fields[3] == _LISTEN, map(str.split, islice(table, 1, None))):
            address, port = (int(part, 16) for part in fields[1].split(":"))
            addresses.setdefault(port, set()).add(address.to_bytes(4, sys.byteorder))
    return addresses
