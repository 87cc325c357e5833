"""Builds the override file that connects a project's services to the mesh, and disables the services of other hosts.

Each project gets its own Docker network with the mesh's driver. If projects shared a network, Docker's DNS server could
resolve a name to another project's container.

The project's mesh network replaces its plain bridge networks. Otherwise, a program that looks up its own address might
advertise or bind to a bridge address, which other hosts cannot reach. This module does no I/O.
"""

from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

import yaml

from weavemesh.base.types import IPNetwork
from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.policies import network_labels
from weavemesh.containers.compose.project import DRIVER, Project, Service
from weavemesh.containers.dns.client_options import NDOTS
from weavemesh.containers.docker.internal_networks import prefers_internal_gateway
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.mesh.directory.model import OWN_RESOLVERS_LABEL, SERVICES_LABEL

ELSEWHERE: Final = "weavemesh-elsewhere"
"""Compose profile for the services that run on other hosts. It is never enabled, so they do not start on this host."""
_NETWORKS: Final = {False: "weavemesh-project", True: "weavemesh-internal"}
"""Names of the two networks that the generated Compose override file adds. The key is True for the internal network."""
TRAEFIK_LABEL: Final = "traefik.docker.network"


class _Replacing(NamedTuple):
    """A value that is tagged `!override`, so that Compose replaces the user's value instead of merging the two."""

    value: list[str] | dict[str, Any]


class _Dumper(yaml.SafeDumper):  # type: ignore[misc]
    def ignore_aliases(self, data: object) -> bool:  # noqa: ARG002
        return True

    def represent_data(self, data: Any) -> yaml.Node:
        if isinstance(data, _Replacing):
            node = super().represent_data(data.value)
            node.tag = "!override"
            return node
        if not isinstance(data, str):
            return super().represent_data(data)
        # Escape dollar signs, because Compose has already interpolated the variables and must not do so again.
        node = super().represent_data(data.replace("$$", "$").replace("$", "$$"))
        # Quote strings that look numeric. Unlike PyYAML, Compose reads 089 and 1e3 as numbers.
        node.style = '"' if data.lstrip("+-.")[:1].isdigit() else None
        return node


def override(project: Project, local_services: Collection[str], host: Host) -> str:
    """Return the override file as YAML. `local_services` lists the services that run on this host."""
    aliases, _ = project.aliases()
    names = project.names()
    services = {name: _placement(service, name, local_services) for name, service in project.services.items()}
    replaced = _replaced(project, host)
    for name, service in project.in_mesh().items():
        resolvers = [server for server in service.dns if server != str(GATEWAY_IPV4)]
        labels = {SERVICES_LABEL: ",".join(names), **network_labels(project, service)}
        kept = _kept_networks(project, service, host, replaced=replaced)
        if kept and (network := _proxy_network(project, service, host, replaced=replaced)):
            labels[TRAEFIK_LABEL] = network
        services[name] |= {
            "networks": _Replacing(_attachments(project, service, host, aliases=aliases[name], kept=kept)),
            "dns": _Replacing([str(GATEWAY_IPV4), *resolvers]),
            "dns_search": _Replacing(list(dict.fromkeys((host.domain, *(service.dns_search or host.search))))),
            "dns_opt": _Replacing([NDOTS, *(option for option in service.dns_opt if not option.startswith("ndots:"))]),
            "labels": labels | ({OWN_RESOLVERS_LABEL: "true"} if resolvers and resolvers[0] == service.dns[0] else {}),
        }
    used = {key for name in project.in_mesh() for key in services[name]["networks"].value}
    # Use IPv6 only if the project does. Compose networks default to IPv4 only, and many images listen only on IPv4.
    has_ipv6 = any(network.enable_ipv6 for network in project.networks.values())
    subnets = [subnet for subnet in host.subnets if subnet.version == 4 or has_ipv6]
    networks: dict[str, object] = {
        key: _network(subnets, is_internal=is_internal) for is_internal, key in _NETWORKS.items() if key in used
    }
    # A service that the user adds later would start in these networks, outside the mesh. Compose ignores them while no
    # service uses them, and otherwise stops with an error that quotes the name.
    for key, name in closed_networks(project, host).items():
        networks[key] = _Replacing({"external": True, "name": f"{name} (run `weavemesh compose` again after an edit)"})
    document = {"services": {name: settings for name, settings in services.items() if settings}, "networks": networks}
    return str(yaml.dump(document, Dumper=_Dumper, sort_keys=False, default_flow_style=None, width=10_000))


def closed_networks(project: Project, host: Host) -> dict[str, str]:
    """Return the names of the project's bridges in which the override leaves no service, by key."""
    replaced = _replaced(project, host)
    services = project.in_mesh().values()
    kept = {key for service in services for key in _kept_networks(project, service, host, replaced=replaced)}
    closed = {key: project.networks[key].name for key in sorted(replaced - kept)}
    # Compose lists `default` only while a service uses it, but it is where a new service starts.
    default = f"{project.name}_default"
    taken = {network.name for network in project.networks.values()}
    taken.update(service.network_mode for service in project.services.values())
    return closed if "default" in project.networks or default in taken else closed | {"default": default}


def _replaced(project: Project, host: Host) -> set[str]:
    return {key for key in project.replaced_networks() if not host.outsiders(project, key)}


def _placement(service: Service, name: str, local_services: Collection[str]) -> dict[str, Any]:
    if name not in local_services:
        return {"profiles": _Replacing([ELSEWHERE])}
    settings = {}
    if any(other not in local_services for other in service.depends_on):
        settings["depends_on"] = _Replacing(
            {other: how for other, how in service.depends_on.items() if other in local_services}
        )
    if (links := [link for link in service.links if link.partition(":")[0] in local_services]) != list(service.links):
        settings["links"] = _Replacing(links)
    return settings


def _kept_networks(project: Project, service: Service, host: Host, *, replaced: set[str]) -> set[str]:
    """Return the networks that a service stays in."""
    drivers = {host.driver(project.networks[key]) for key in service.networks}
    # Other projects often join a proxy's bridge. Without a bridge, a macvlan would become the gateway, and Docker would
    # publish no ports.
    needs_bridges = service.watches_docker or not drivers <= {"bridge", DRIVER}
    kept = service.networks.keys() - replaced
    if prefers_internal_gateway(host.docker_version) and not host.confines(project, service):
        # Without another bridge, the service's default route would end in the internal one.
        needs_bridges |= any(host.is_internal(project.networks[key]) for key in kept)
    return set(service.networks) if needs_bridges else kept


def _attachments(
    project: Project, service: Service, host: Host, *, aliases: list[str], kept: set[str]
) -> dict[str, Any]:
    # A container can be in only one mesh network, so reuse the mesh network that the user's file already specifies.
    present = (key for key in service.networks if project.networks[key].is_mesh)
    key = next(present, _NETWORKS[host.confines(project, service)])
    networks = {name: settings or {} for name, settings in service.networks.items() if name in kept}
    # The first network gets `mac_address`.
    added = {"priority": -1} if kept and service.mac_address else {}
    return networks | {key: networks.get(key, added) | ({"aliases": aliases} if aliases else {})}


def _proxy_network(project: Project, service: Service, host: Host, *, replaced: set[str]) -> str | None:
    """Return the network in which Traefik must reach a service. Among several, it would choose at random."""
    first, *others = service.networks
    if not others and first not in replaced:
        return project.networks[first].name
    is_open = any(project.is_shared(key) or host.outsiders(project, key) for key in service.networks)
    if others and (is_open or TRAEFIK_LABEL in service.labels):
        return None
    return f"{project.name}_{_NETWORKS[host.confines(project, service)]}"


def _network(subnets: Sequence[IPNetwork], *, is_internal: bool) -> dict[str, Any]:
    return {
        "driver": DRIVER,
        "internal": is_internal,
        "enable_ipv6": any(subnet.version == 6 for subnet in subnets),
        "ipam": {"driver": DRIVER, "config": [{"subnet": str(subnet)} for subnet in subnets]},
    }
