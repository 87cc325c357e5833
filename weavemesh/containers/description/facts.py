"""Defines what an adapter reports about a container, as its engine has it. This module does no I/O."""

from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.mesh.directory.model import PublishedPort

State = Literal["running", "paused", "stopping", "stopped"]
"""A container that was created, but has never started, is stopped too."""


class Network(Struct, frozen=True):
    """One of a container's networks."""

    name: str
    is_mesh: bool = False
    aliases: tuple[str, ...] = ()
    is_filtered: bool = False
    """True for a network outside the mesh if the adapter makes egress rules apply there."""
    resolves_names: bool = False
    """True if the engine's own DNS server answers for the containers in this network."""
    other_names: tuple[str, ...] = ()
    """What that server knows the container as, besides its name and its `aliases`."""
    addresses: tuple[str, ...] = ()
    """The container's addresses with their prefix lengths, if the network is a filtered bridge."""
    routed: tuple[str, ...] = ()
    """Those of `addresses` at which ports are published without NAT."""
    is_isolated: bool = False
    """True if the bridge blocks traffic between its containers."""


class Facts(Struct, frozen=True, kw_only=True):
    """A running or stopped container, inside or outside the mesh. `Description` explains the fields that it has too."""

    id: str
    name: str
    idents: tuple[str, ...] = ()
    """The container's idents in the directory. Empty if it is stopped, or is not in the mesh."""
    labels: Mapping[str, str] = {}
    member_labels: tuple[Mapping[str, str], ...] = ()
    """For a pod, the labels of each container that shares its address."""
    network_of: str = ""
    """For a sidecar outside a pod, the ID or the name of the container whose network it uses."""
    hostname: str = ""
    domainname: str = ""
    state: State = "running"
    health: str = ""
    """The status of the container's health check, such as "starting" or "unhealthy", if it has one."""
    networks: tuple[Network, ...] = ()
    published: tuple[PublishedPort, ...] | None = None
    """None keeps the ports that the description has."""
    engine_forwards_ports: bool = False
    has_resolver: bool = False
    links: tuple[str, ...] = ()
    """The names that the engine resolves for this container alone."""
    search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    """The resolver options that the container was given, such as "ndots:2"."""
    written: tuple[str, ...] = ()
    """The host's paths and the names of the local volumes that the container can write to."""
    joined_at: float | None = None
    """None keeps the time that the description has."""


def port_ranges(ports: Iterable[PublishedPort]) -> tuple[PublishedPort, ...]:
    """Merge the ports that continue each other into ranges, and return these in the order of the host's ports."""
    ranges: list[PublishedPort] = []
    for port in sorted(ports, key=attrgetter("protocol", "host_address", "host_port")):
        if ranges and _continues(port, ranges[-1]):
            ranges[-1] = replace(ranges[-1], count=ranges[-1].count + port.count)
        else:
            ranges.append(port)
    return tuple(sorted(ranges, key=attrgetter("host_port")))


def _continues(port: PublishedPort, last: PublishedPort) -> bool:
    is_alike = (port.protocol, port.host_address) == (last.protocol, last.host_address)
    return is_alike and port.host_port - last.host_port == port.port - last.port == last.count
