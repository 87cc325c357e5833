"""Creates and removes the Docker network `weavemesh`.

The public functions raise EngineError if dockerd rejects a request, and OSError if it is unreachable.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker import cutoff, engine_api, placeholders
from weavemesh.containers.docker.decisions import NetworkAction, Reconnection, network_action, reconnection
from weavemesh.containers.docker.engine_api import NETWORK, EngineError, ask

_USER_SETTINGS = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")
"""The endpoint settings that a user chooses, which must be preserved when a container is reconnected."""


async def ensure(subnets: Sequence[IPNetwork]) -> str:
    """Ensure that the network exists with `subnets` (IPv4 first), and return its ID.

    An existing network with different subnets is replaced if it has no running containers.
    """
    existing = await engine_api.network(NETWORK)
    action = network_action(existing, subnets=subnets)
    if action is NetworkAction.REFUSE_OTHER_DRIVER:
        raise EngineError("a network of another driver has this name", remedy=f"run `docker network rm {NETWORK}`")
    if action is NetworkAction.REFUSE_OTHER_MESH:
        remedy = "remove them from it with `docker network disconnect`"
        raise EngineError("it has containers of another mesh", remedy=remedy)
    if existing is not None:
        if action is NetworkAction.KEEP:
            return existing.id
        await ask("DELETE", f"/networks/{existing.id}")
    ipam = {"Driver": NETWORK, "Config": [{"Subnet": str(subnet)} for subnet in subnets]}
    has_ipv6 = any(subnet.version == 6 for subnet in subnets)
    created = await ask(
        "POST",
        "/networks/create",
        {"Name": NETWORK, "CheckDuplicate": True, "Driver": NETWORK, "EnableIPv6": has_ipv6, "IPAM": ipam},
    )
    await _reconnect(created["Id"])
    return str(created["Id"])


async def _reconnect(network_id: str) -> None:
    """Connect the containers of an earlier `weavemesh` network to the new network. Failures are logged and skipped."""
    waiting = await asyncio.to_thread(cutoff.waiting_containers)
    mesh_networks = {network.name for network in await engine_api.networks() if network.driver == NETWORK}
    for listed in await engine_api.containers(with_stopped=True):
        was_cut_off = listed.name in waiting
        need = reconnection(listed, network_id=network_id, mesh_networks=mesh_networks, was_cut_off=was_cut_off)
        with _logging_failure(listed.name):
            if need is Reconnection.CONNECT:
                await ask("POST", f"/networks/{NETWORK}/connect", {"Container": listed.id})
            elif need is Reconnection.RENEW:
                await _reconnect_stopped(listed.id)


async def _reconnect_stopped(container_id: str) -> None:
    """Reconnect a stopped container, which cannot start while it refers to the ID of the removed network."""
    container = await engine_api.inspect(container_id)
    if container is not None and not container.state.pid and NETWORK in container.endpoints:
        await _connect(container, NETWORK)


async def rejoin(wired_addresses: Callable[[], Awaitable[set[str]]]) -> None:
    """Reconnect the running containers that have lost their mesh interface, as happens with `weavemesh down`.

    `down` leaves the networks of users and Compose, and also the network `weavemesh` if dockerd does not answer.
    """
    members = []
    for listed in await engine_api.networks():
        network = await engine_api.network(listed.id) if listed.driver == NETWORK else None
        for container_id, member in (network.containers or {}).items() if network else ():
            members.append((listed, container_id, member.ipv4.partition("/")[0]))
    # Read the interfaces last, so that a container that has just started does not appear to have lost its interface.
    wired = await wired_addresses() if members else set()
    lost = [
        (listed, container)
        for listed, container_id, address in members
        if address not in wired and (container := await engine_api.inspect(container_id)) and container.state.pid
    ]
    # Disconnect all containers before reconnecting any. Otherwise, disconnecting one container could release an address
    # that has just been given to another.
    for listed, container in lost:
        with _logging_failure(container.name):
            await ask("POST", f"/networks/{listed.id}/disconnect", {"Container": container.id, "Force": True})
    for listed, container in lost:
        with _logging_failure(container.name):
            await _connect(container, listed.name)


async def _connect(container: engine_api.Container, network: str) -> None:
    settings = {key: value for key, value in container.endpoints.get(network, {}).items() if key in _USER_SETTINGS}
    await ask("POST", f"/networks/{network}/connect", {"Container": container.id, "EndpointConfig": settings})


@contextmanager
def _logging_failure(container: str) -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        log(logging.WARNING, Event.CONTAINER_FAILED, container=container, reason=error)


async def remove_all() -> list[str]:
    """Remove the placeholders, and all networks with the weavemesh driver, including those that users have created.
    Return messages that say what was done.
    """
    sentences = await placeholders.remove_all()
    return sentences + [sentence for listed in await engine_api.networks() for sentence in await remove(listed.id)]


async def remove(name_or_id: str) -> list[str]:
    """Remove a Docker network after disconnecting its containers, and return messages that say what was done.

    Does nothing unless the network uses the weavemesh driver. The caller must answer dockerd's requests on the plugin
    socket during the call.
    """
    network = await engine_api.network(name_or_id)
    if network is None or network.driver != NETWORK:
        return []
    sentences = []
    for member in (network.containers or {}).values():
        await ask("POST", f"/networks/{network.id}/disconnect", {"Container": member.name, "Force": True})
        sentences.append(f"disconnected the Docker container {member.name} from the mesh")
    await ask("DELETE", f"/networks/{network.id}")
    return [*sentences, f"removed the Docker network {network.name}"]
