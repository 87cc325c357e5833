"""Gives `docker_gwbridge` the defaults that the operator has configured for Docker's bridge networks.

That network carries the default route and the published ports of each mesh container. dockerd creates it when the
first container needs it, but ignores `default-network-opts` then. Ports that should listen only on localhost would be
open to everyone. So the agent creates the network just before dockerd would. It does not do so earlier, because the
network's subnet could hide one that the host uses.
"""

import asyncio
import logging
import shlex
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.containers.docker import codes, daemon, engine_api
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE

CREATE_DEADLINE_S: Final = 10.0
"""How long a container's start waits for the network. dockerd does not answer while it restores containers."""
CHECK_DEADLINE_S: Final = 2.0
"""How long a status request waits for dockerd."""

_MTU: Final = "com.docker.network.driver.mtu"
_FIXED: Final = {"com.docker.network.bridge.name": GATEWAY_BRIDGE, "com.docker.network.bridge.enable_icc": "false"}
"""The options that no default overrides. Without `enable_icc=false`, containers could bypass their policies."""
_IGNORED: Final = frozenset((*_FIXED, "com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6"))


class GatewayBridge:
    """Creates the network with the daemon's defaults, and reports an existing one that lacks them."""

    def __init__(self) -> None:
        self._creating = asyncio.Lock()
        self._problem: Problem | None = None

    async def ensure(self) -> None:
        """Create the network if it is missing and there are defaults. After a failure, dockerd creates it itself."""
        try:
            async with asyncio.timeout(CREATE_DEADLINE_S), self._creating:
                if _has_interface() or not (options := defaults(daemon.settings())):
                    return
                if await engine_api.network(GATEWAY_BRIDGE) is None:
                    request = {"Name": GATEWAY_BRIDGE, "CheckDuplicate": True, "Driver": "bridge", "EnableIPv6": False}
                    await engine_api.ask("POST", "/networks/create", {**request, "Options": options | _FIXED})
        except OSError as error:
            reason = f"{GATEWAY_BRIDGE} cannot be created with Docker's defaults: {str(error) or 'no answer'}"
            log(logging.WARNING, Event.DOCKER_FAILED, reason=reason)

    async def problems(self) -> tuple[Problem, ...]:
        """Return a problem if the network lacks a default. While dockerd is busy, the last result stands."""
        if daemon.process_id() is None or not (options := defaults(daemon.settings())):
            return ()
        with suppress(OSError):
            async with asyncio.timeout(CHECK_DEADLINE_S):
                self._problem = await _problem(options)
        return (self._problem,) if self._problem else ()


def defaults(settings: Mapping[str, object]) -> dict[str, str]:
    """Return the network options that follow from dockerd's settings."""
    mtu = str(settings.get("mtu") or "")
    options = {_MTU: mtu} if mtu not in ("", "0", "1500") else {}
    by_driver = settings.get("default-network-opts")
    if isinstance(by_driver, dict) and isinstance(by_driver.get("bridge"), dict):
        options |= {key: str(value) for key, value in by_driver["bridge"].items() if key not in _IGNORED}
    return options


def _has_interface() -> bool:
    try:
        return bool(socket.if_nametoindex(GATEWAY_BRIDGE))
    except OSError:
        return False


async def _problem(options: Mapping[str, str]) -> Problem | None:
    network = await engine_api.network(GATEWAY_BRIDGE)
    # An option with another value was chosen deliberately, and stays, as in Docker's other networks.
    missing = [f"{key}={value}" for key, value in options.items() if network and key not in (network.options or {})]
    if network is None or not missing:
        return None
    members = [await engine_api.inspect(member) for member in network.containers or ()]
    containers = sorted(filter(None, members), key=lambda container: container.name)
    names = shlex.join(container.name for container in containers)
    restarted = shlex.join(container.name for container in containers if not container.host_config.auto_remove)
    commands = [f"docker stop {names}"] if names else []
    commands.append(f"docker network rm {GATEWAY_BRIDGE}")
    commands += [f"docker start {restarted}"] if restarted else []
    remedy = f"run `{' && '.join(commands)}`"
    if removed := [container.name for container in containers if container.host_config.auto_remove]:
        remedy += f"; this deletes {', '.join(removed)}, which ran with --rm"
    if "ingress-sbox" in (network.containers or ()):
        remedy = "Swarm uses the network too, so recreate it with these options as Docker's manual describes"
    sentence = f"Docker's network {GATEWAY_BRIDGE}, which publishes the ports of mesh containers, lacks the default"
    return codes.DOCKER_DEFAULTS_MISSING(f"{sentence} {', '.join(missing)}", remedy=remedy, subject=GATEWAY_BRIDGE)
