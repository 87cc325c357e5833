"""Finds what works under plain Compose, but will not work in the mesh. This module does no I/O.

A case names the setting that contains an address or a name. It never quotes the rest, which may be a secret.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import product
from typing import Final

from weavemesh.containers.compose.causes import Case, Cause
from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.override import TRAEFIK_LABEL
from weavemesh.containers.compose.placement import Placement
from weavemesh.containers.compose.project import Project, Service, Storage
from weavemesh.containers.description.own_data import is_replicated, is_shareable
from weavemesh.containers.dns.service_names import PUBLIC_DOMAIN
from weavemesh.containers.docker.internal_networks import RESOLV_CONF, may_withhold_queries

_DOCKER_POOL: Final = IPv4Network("172.16.0.0/12")
"""The range from which Docker takes its first subnets."""


def notes(placement: Placement, host: Host) -> Iterator[Case]:
    """Yield a case for each thing that breaks with this placement. Services that do not run cause none."""
    project = placement.project
    here = placement.here
    away = placement.away
    yield from _on_any_host(placement, host)
    yield from (Case(Cause.OUTSIDE_MESH, [name]) for name in project.outside_mesh() if name in here)
    for name in placement.named:
        if not project.has_enabled_profile(name):
            yield Case(Cause.PROFILE_OFF, [name], values=project.services[name].profiles[:1])
    for name in here:
        yield from _dependencies(name, placement)
        yield from _image(name, placement)
    if not away:
        return
    for name, service in here.items():
        yield from _host_resources(name, service, away)
        yield from _published_ports(name, service, project, away)
    yield from _mounts(project, here, away, host)
    yield from _addresses(project, here, away)
    yield from _other_containers(project, here, away, host)


def unprotected(project: Project) -> Iterator[Case]:
    """Yield a case for each service whose containers the project's policies cannot all select, on any host."""
    yield from (Case(Cause.OUTSIDE_MESH, [name]) for name in project.outside_mesh())
    yield from (Case(Cause.PRE_START_OPEN, [name]) for name, service in project.in_mesh().items() if service.pre_start)


def _uses(project: Project, here: dict[str, Service], pattern: str) -> Iterator[tuple[str, str]]:
    """Yield each service that mentions `pattern`, with a description of the setting."""
    for name, service in here.items():
        for key in project.mentions(service, pattern):
            yield name, f"{key} of {name}"


def _on_any_host(placement: Placement, host: Host) -> Iterator[Case]:
    project = placement.project
    in_mesh = project.in_mesh()
    here = {name: service for name, service in placement.here.items() if name in in_mesh}
    for name, service in here.items():
        yield from _interfaces(name, service, project)
        external = (project.networks[key] for key in service.networks if project.networks[key].external)
        if missing := {network.name for network in external} & set(host.missing_networks):
            yield Case(Cause.NETWORK_MISSING, [name], places=missing)
    # Docker's DNS server knows only this host, and only one of the project's two mesh networks.
    has_both_networks = len({host.confines(project, service) for service in here.values()}) > 1
    if has_both_networks or in_mesh.keys() & placement.away.keys():
        for name, setting in _uses(project, here, r"127\.0\.0\.11"):
            yield Case(Cause.DOCKER_RESOLVER, [name], places=[setting])
        yield from _internal_dns(project, here, host)
    for name, service in here.items():
        if PUBLIC_DOMAIN.fullmatch(service.container_name):
            yield Case(Cause.DOMAIN_HIDDEN, [name], places=[service.container_name])
    yield from _subnets(project, here, next(subnet for subnet in host.subnets if subnet.version == 4))


def _internal_dns(project: Project, here: dict[str, Service], host: Host) -> Iterator[Case]:
    if not may_withhold_queries(host.docker_version):
        return
    for name, service in here.items():
        if host.confines(project, service) and all(mount.target != RESOLV_CONF for mount in service.volumes):
            yield Case(Cause.INTERNAL_DNS, [name], values=[host.docker_version])


def _interfaces(name: str, service: Service, project: Project) -> Iterator[Case]:
    if service.pre_start:
        yield Case(Cause.PRE_START, [name])
    if "NET_ADMIN" in str(service.cap_add).upper():
        yield Case(Cause.DEFAULT_ROUTE, [name])
    interfaces = (attachment.get("interface_name", "") for attachment in filter(None, service.networks.values()))
    if any(re.fullmatch(r"eth\d+", interface) for interface in interfaces):
        yield Case(Cause.INTERFACE_NAME, [name])
    is_proxied = service.labels.get("traefik.enable", "false").lower() != "false"
    is_ambiguous = len(service.networks) > 1 and all(project.networks[key].external for key in service.networks)
    if is_proxied and is_ambiguous and TRAEFIK_LABEL not in service.labels:
        yield Case(Cause.TRAEFIK_NETWORK, [name])


def _subnets(project: Project, here: dict[str, Service], mesh: IPv4Network) -> Iterator[Case]:
    bridges = {key: network for key, network in project.networks.items() if network.is_bridge}
    for key, network in bridges.items():
        users = [name for name, service in here.items() if key in service.networks]
        overlapping = [f"the subnet {subnet}" for subnet in set(_ranges(str(network.ipam))) if mesh.overlaps(subnet)]
        if users and overlapping:
            yield Case(Cause.SUBNET_OVERLAPS, users, places=overlapping, values=[str(mesh)])
    own = set(_ranges(str([network.ipam for network in bridges.values()])))
    for name, service in here.items():
        for key, text in project.settings(service):
            ranges = list(_ranges(text))
            names_bridge = any(a.overlaps(b) for a, b in product(ranges, (_DOCKER_POOL, *own)))
            if names_bridge and not any(map(mesh.subnet_of, ranges)):
                yield Case(Cause.SUBNET_TRUSTED, [name], places=[f"{key} of {name}"], values=[str(mesh)])


def _ranges(text: str) -> Iterator[IPv4Network]:
    # A setting can also be a bare prefix, such as 172.22.1.
    for cidr in (f"{text}.0/24", *re.findall(r"\b\d+(?:\.\d+){3}/[\d.]+", text)):
        with suppress(ValueError):
            yield IPv4Network(cidr, strict=False)


def _dependencies(name: str, placement: Placement) -> Iterator[Case]:
    services = placement.project.services
    depends_on = services[name].depends_on
    # Compose ignores an optional dependency whose profile is off. A required one must run somewhere.
    required = {other for other, how in depends_on.items() if how.get("required", True)}
    needs = (depends_on.keys() & placement.away.keys()) | (required & placement.unassigned.keys())
    providers = {other for other in needs if services[other].provider}
    if providers:
        yield Case(Cause.PROVIDER_ELSEWHERE, [name], others=providers)
    if awaited := needs - providers:
        jobs = [other for other in awaited if depends_on[other].get("condition") == "service_completed_successfully"]
        yield Case(Cause.NO_WAITING, [name], others=awaited, values=jobs)


def _image(name: str, placement: Placement) -> Iterator[Case]:
    project = placement.project
    image = project.image(name)
    builders = [other for other, service in project.services.items() if service.build and project.image(other) == image]
    if builders and placement.unassigned.keys() >= set(builders):
        yield Case(Cause.IMAGE_ELSEWHERE, [name], others=builders[:1], values=builders[:1])


def _host_resources(name: str, service: Service, away: dict[str, Service]) -> Iterator[Case]:
    if users := [key for key, other in away.items() if name in other.colocated_services()]:
        yield Case(Cause.NAMESPACE_SHARED, [name], others=users)
    for key in ("ipc", "pid"):
        if others := [other for other in away if getattr(service, key) == getattr(away[other], key) == "host"]:
            yield Case(Cause.HOST_NAMESPACE, [name], others=others, places=[f"`{key}: host`"])
    if service.watches_docker:
        yield Case(Cause.DOCKER_SOCKET, [name], others=list(away))


def _mounts(project: Project, here: dict[str, Service], away: dict[str, Service], host: Host) -> Iterator[Case]:
    def mounts(services: dict[str, Service]) -> list[tuple[str, Storage]]:
        return [
            (name, storage)
            for name, service in services.items()
            if not is_replicated(service.labels)
            for storage in project.storage(service)
            if storage.source and is_shareable(storage.source) and host.is_own(storage)
        ]

    local_users = defaultdict(set)
    remote_users = defaultdict(set)
    for (name, local), (other, remote) in product(mounts(here), mounts(away)):
        outer, inner = sorted((local, remote), key=lambda storage: storage.path)
        if (local.is_written or remote.is_written) and inner.path.is_relative_to(outer.path):
            local_users[inner.description].add(name)
            remote_users[inner.description].add(other)
    for place in sorted(local_users):
        yield Case(Cause.STORAGE_SHARED, local_users[place], others=remote_users[place], places=[place])


def _addresses(project: Project, here: dict[str, Service], away: dict[str, Service]) -> Iterator[Case]:
    aliases, ambiguous = project.aliases()
    for other, service in away.items():
        names = sorted({other, service.container_name, *aliases[other]} - {""})
        for key, attachment in service.networks.items():
            network = project.networks[key]
            for address in network.local_addresses(attachment or {}):
                yield from _fixed_address(project, here, address, owner=other, network_key=key)
            if not project.is_shared(key):
                continue
            for full_name in (f"{name}.{network.name}" for name in names):
                for user, setting in _uses(project, here, re.escape(full_name)):
                    yield Case(Cause.NAME_LOCAL, [user], places=[f"{full_name} in {setting}"])
    running = here | away
    for alias in ambiguous:
        owners = [name for name, service in running.items() if alias == name or alias in service.network_aliases()]
        if owners:
            yield Case(Cause.ALIAS_AMBIGUOUS, owners, places=[alias])


def _fixed_address(
    project: Project, here: dict[str, Service], address: str, *, owner: str, network_key: str
) -> Iterator[Case]:
    uses = list(_uses(project, here, re.escape(address)))
    for name, setting in uses:
        yield Case(Cause.ADDRESS_LOCAL, [name], others=[owner], places=[f"{address} in {setting}"])
    # The address can also stand in an image or in a mounted directory, which are not searched.
    neighbours = [name for name, service in here.items() if network_key in service.networks]
    if neighbours and not uses:
        yield Case(Cause.ADDRESS_LOCAL, neighbours, others=[owner], places=["any configuration file"])


def _published_ports(name: str, service: Service, project: Project, away: dict[str, Service]) -> Iterator[Case]:
    gateways = "host.docker.internal", "172.17.0.1", *re.findall(r"([\w.-]+)[=:]host-gateway", str(service.extra_hosts))
    # Compose expands a range into all its ports, and each search below compiles a pattern.
    numbers = {number for _, text in project.settings(service) for number in re.findall(r"\d+", text)}
    published = {(key, str(port.published)) for key in away for port in away[key].ports if port.published}
    for other, port in sorted((key, port) for key, port in published if port.partition("-")[0] in numbers):
        # The port may have a setting of its own.
        ending = f"(:{port})?(?![:=])" if port in service.environment.values() else f":{port}"
        keys = project.mentions(service, f"({'|'.join(map(re.escape, gateways))}){ending}")
        loopback = project.mentions(service, rf"(localhost|127\.0\.0\.1){ending}")
        keys += [key for key in loopback if service.network_mode == "host" or key == "`logging`"]
        if keys:
            settings = [f"{key} of {name}" for key in keys]
            yield Case(Cause.PORT_LOCAL, [name], others=[f"port {port} of {other}"], places=settings)


def _other_containers(
    project: Project, here: dict[str, Service], away: dict[str, Service], host: Host
) -> Iterator[Case]:
    present = {*(service.container_name for service in here.values()), *(f"{project.name}-{name}-1" for name in here)}
    present.update(container.name for container in host.containers)
    for name, service in here.items():
        if missing := service.used_containers() - present:
            yield Case(Cause.CONTAINER_MISSING, [name], others=missing)
    for key, network in project.networks.items():
        if host.driver(network) != "bridge":
            continue
        local = [name for name, service in here.items() if key in service.networks]
        remote = [name for name, service in away.items() if key in service.networks]
        outsiders = host.outsiders(project, key)
        if outsiders and remote:
            yield Case(Cause.NETWORK_LOCAL, remote, others=outsiders, places=[network.name])
        elif network.external and local and not outsiders:
            yield Case(Cause.NETWORK_LOCAL, local, others=["the containers of other hosts"], places=[network.name])
