"""Creates and removes the network `weavemesh` in Docker. All functions raise EngineError or OSError."""

import logging
from collections.abc import Sequence

from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPNetwork
from weavemesh.docker import engine_api
from weavemesh.docker.engine_api import NETWORK, EngineError, ask

_CHOSEN_BY_USER = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")
"""The settings of a container in a network that outlast its end."""


async def ensure(subnets: Sequence[IPNetwork]) -> str:
    """Create the network with these subnets, IPv4 first, or replace one with others. Returns its id."""
    found = await engine_api.network(NETWORK)
    if found is not None:
        if found.driver != NETWORK:
            raise EngineError(f"a network of another driver has this name; run `docker network rm {NETWORK}`")
        ours, theirs = set(subnets), set(found.subnets)
        # IPv6 may have been switched on or off on this host since. That is no reason to disconnect containers.
        if ours == theirs or (found.containers and (ours < theirs or theirs < ours)):
            return found.id
        if found.containers:
            raise EngineError("it has containers of another mesh; remove them from it with `docker network disconnect`")
        await ask("DELETE", f"/networks/{found.id}")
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
    """Connect the containers that were in an earlier network of this name. A container that fails is logged."""
    for listed in await engine_api.containers(with_stopped=True):
        endpoint = listed.endpoints.get(NETWORK)
        try:
            if endpoint is None and listed.host_config.network == NETWORK:
                await ask("POST", f"/networks/{NETWORK}/connect", {"Container": listed.id})
            elif endpoint is not None and endpoint.get("NetworkID") not in (None, "", network_id):
                await _move(listed.id)
        except EngineError as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, container=listed.name, reason=error)


async def _move(container_id: str) -> None:
    """A stopped container keeps the id of a removed network, and cannot start with it."""
    container = await engine_api.inspect(container_id)
    if container is None or container.state.pid or NETWORK not in container.endpoints:
        return
    settings = {key: value for key, value in container.endpoints[NETWORK].items() if key in _CHOSEN_BY_USER}
    await ask("POST", f"/networks/{NETWORK}/connect", {"Container": container_id, "EndpointConfig": settings})


async def remove_all() -> list[str]:
    """Remove all networks of our driver, also those that users have created. Returns what was done, as sentences."""
    return [sentence for listed in await engine_api.networks() for sentence in await remove(listed.id)]


async def remove(name_or_id: str) -> list[str]:
    """Disconnect the containers from a network of our driver and remove it. Returns what was done, as sentences.

    The plugin must answer dockerd meanwhile.
    """
    found = await engine_api.network(name_or_id)
    if found is None or found.driver != NETWORK:
        return []
    sentences = []
    for member in (found.containers or {}).values():
        await ask("POST", f"/networks/{found.id}/disconnect", {"Container": member.name, "Force": True})
        sentences.append(f"disconnected the Docker container {member.name} from the mesh")
    await ask("DELETE", f"/networks/{found.id}")
    return [*sentences, f"removed the Docker network {found.name}"]
