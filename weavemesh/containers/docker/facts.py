"""Translates what dockerd says about a container into `Facts`. This module does no I/O."""

from collections.abc import Iterator, Mapping
from typing import Final

from weavemesh.containers.description import facts
from weavemesh.containers.description.facts import Facts, port_ranges
from weavemesh.containers.docker.engine_api import NETWORK, Container, Network
from weavemesh.mesh.directory.model import PublishedPort

_ICC: Final = "com.docker.network.bridge.enable_icc"
_DEFAULT_BRIDGE: Final = "bridge"
"""Name of Docker's default bridge network, the only network in which Docker does not resolve container names."""
_FILTERED_DRIVERS: Final = ("bridge", "null")
PUBLISHED_RANGES_MAX: Final = 200
"""Maximum number of a container's port ranges to store. Ports that Docker has chosen need not be consecutive."""


def facts_of(container: Container, networks: Mapping[str, Network]) -> Facts:
    """Return the facts that `inspect` shows. `networks` has at least those of the containers in the mesh, by name."""
    state, endpoints = container.state, container.endpoints
    links = (link for endpoint in endpoints.values() for link in endpoint.get("Links") or ())
    # dockerd does not list the gateway bridge among a container's networks.
    unlisted = (name for name, network in networks.items() if container.id in (network.containers or ()))
    return Facts(
        id=container.id,
        name=container.name,
        labels=container.labels,
        network_of=container.network_of,
        hostname=container.config.hostname,
        domainname=container.config.domainname,
        state="stopped" if not state.pid else "paused" if state.paused else "running",
        health=state.health.status if state.health else "",
        networks=tuple(_network(container, name, networks.get(name)) for name in sorted({*endpoints, *unlisted})),
        published=published_ranges(container),
        engine_forwards_ports=True,
        has_resolver=True,
        links=tuple(link.rpartition(":")[2] for link in links),
        search=tuple(container.host_config.dns_search or ()),
        dns_options=tuple(container.host_config.dns_options or ()),
        written=tuple(container.written),
    )


def _network(container: Container, name: str, network: Network | None) -> facts.Network:
    endpoint = container.endpoints.get(name)
    aliases, other_names = (tuple((endpoint or {}).get(key) or ()) for key in ("Aliases", "DNSNames"))
    if network is None:
        return facts.Network(name, aliases=aliases, is_filtered=True)
    member = (network.containers or {}).get(container.id) if network.driver == "bridge" else None
    addresses = tuple(filter(None, (member.ipv4, member.ipv6))) if member else ()
    return facts.Network(
        name,
        is_mesh=network.driver == NETWORK,
        aliases=aliases,
        is_filtered=network.driver in _FILTERED_DRIVERS,
        resolves_names=endpoint is not None and name != _DEFAULT_BRIDGE,
        other_names=other_names,
        addresses=addresses,
        routed=tuple(address for address in addresses if _is_routed(address, network)),
        is_isolated=(network.options or {}).get(_ICC) == "false",
    )


def _is_routed(address: str, network: Network) -> bool:
    option = f"com.docker.network.bridge.gateway_mode_ipv{6 if ':' in address else 4}"
    return (network.options or {}).get(option) == "routed"


def published_ranges(container: Container) -> tuple[PublishedPort, ...]:
    return port_ranges(_published_ports(container))[:PUBLISHED_RANGES_MAX]


def _published_ports(container: Container) -> Iterator[PublishedPort]:
    ports = container.network_settings.ports if container.network_settings else None
    for name, bindings in (ports or {}).items():
        port, _, protocol = name.partition("/")
        # A bridge without NAT publishes the container's own port, and none of the host.
        yield from (
            PublishedPort(protocol, binding.host_ip, int(binding.host_port), int(port))
            for binding in bindings or ()
            if binding.host_port.isdigit() and port.isdigit()
        )
