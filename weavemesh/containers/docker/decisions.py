"""Decides what becomes of Docker's containers and of the Docker network `weavemesh`. This module does no I/O."""

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from ipaddress import IPv4Address
from typing import NamedTuple

from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker.engine_api import NETWORK, Container, ListedContainer, Network


class ReservedFor(NamedTuple):
    """The fixed address stays reserved for the container with this name."""

    container: str


class Unclaimed(Enum):
    """No container is known to have the fixed address in its settings."""

    RELEASE = auto()
    WAIT = auto()
    """The table of containers is outdated, so such a container may exist."""


def reservation(
    address: IPv4Address, *, running: Iterable[Container], stopped: Iterable[Container], is_current: bool
) -> ReservedFor | Unclaimed:
    """Decide what becomes of a fixed address that no interface has at the moment.

    A running container counts too, because dockerd releases the address before it reports that the container has ended.
    """
    if not is_current:
        return Unclaimed.WAIT
    for container in (*running, *stopped):
        if str(address) in container.fixed_addresses:
            return ReservedFor(container.name)
    return Unclaimed.RELEASE


class NetworkAction(Enum):
    """What to do about the Docker network `weavemesh`."""

    CREATE = auto()
    KEEP = auto()
    REPLACE = auto()
    REFUSE_OTHER_DRIVER = auto()
    REFUSE_OTHER_MESH = auto()


def network_action(existing: Network | None, *, subnets: Sequence[IPNetwork]) -> NetworkAction:
    """Decide how to get a network with `subnets`. Only an unused network of our driver is replaced."""
    if existing is None:
        return NetworkAction.CREATE
    if existing.driver != NETWORK:
        return NetworkAction.REFUSE_OTHER_DRIVER
    wanted = set(subnets)
    actual = set(existing.subnets)
    if wanted == actual:
        return NetworkAction.KEEP
    if not existing.containers:
        return NetworkAction.REPLACE
    # Keep a network that is in use if the only difference is a missing or extra IPv6 subnet. That happens when IPv6 is
    # enabled or disabled on this host after the network was created.
    if wanted < actual or actual < wanted:
        return NetworkAction.KEEP
    return NetworkAction.REFUSE_OTHER_MESH


class Reconnection(Enum):
    """What a container needs after the Docker network `weavemesh` was created."""

    NONE = auto()
    CONNECT = auto()
    RENEW = auto()
    """Its settings still refer to the ID of a removed network."""


def reconnection(
    container: ListedContainer, *, network_id: str, mesh_networks: set[str], was_cut_off: bool
) -> Reconnection:
    """Decide whether a container belongs in the new network with `network_id`. Only former members are connected.

    `mesh_networks` names the Docker networks that use the weavemesh driver.
    """
    endpoint = container.endpoints.get(NETWORK)
    if endpoint is not None:
        is_outdated = endpoint.get("NetworkID") not in (None, "", network_id)
        return Reconnection.RENEW if is_outdated else Reconnection.NONE
    was_started_in_it = container.host_config.network == NETWORK
    # A container that is still in a user's network of the mesh was cut off because of that network.
    was_connected_later = was_cut_off and mesh_networks.isdisjoint(container.endpoints)
    return Reconnection.CONNECT if was_started_in_it or was_connected_later else Reconnection.NONE
