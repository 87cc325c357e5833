"""Names what works under plain Compose, but will not work in the mesh. This module does no I/O.

A note names the setting that contains an address or a name. It never quotes the rest, which may be a secret.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import product
from pathlib import PurePath
from typing import Final

from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.project import Project, Service
from weavemesh.containers.docker.own_data import is_shareable

_DOCKER_POOL: Final = IPv4Network("172.16.0.0/12")
"""The range from which Docker takes its first subnets."""
_DOCKER_FILES: Final = re.compile(r".*/docker\.sock|/var/lib/docker(/containers)?")
_TOGETHER: Final = "run them on one host"


def notes(project: Project, local_services: Collection[str], host: Host) -> Iterator[str]:
    """Yield a note with a remedy for each thing that breaks if this host runs `local_services`."""
    here = {name: project.services[name] for name in local_services}
    away = {name: service for name, service in project.services.items() if name not in here}
    yield from _on_any_host(project, here, host)
    if not away:
        return
    for name, service in here.items():
        yield from _start(name, service, project, away)
        yield from _host_resources(name, service, away)
    yield from _mounts(project, here, away)
    yield from _addresses(project, here, away)
    yield from _other_containers(project, here, away, host)


def _listed(names: Iterable[str]) -> str:
    *rest, last = sorted(set(names))
    return f"{', '.join(rest)} and {last}" if rest else last


def _on_any_host(project: Project, here: dict[str, Service], host: Host) -> Iterator[str]:
    here = {name: service for name, service in project.in_mesh().items() if name in here}
    if hooks := [name for name, service in here.items() if service.pre_start]:
        yield (
            f"the `pre_start` containers of {_listed(hooks)} get no DNS settings or labels from Compose, so they find "
            "no other host, and no policy selects them; make each a service, and wait for it with `depends_on`"
        )
    if routers := [name for name, service in here.items() if "NET_ADMIN" in str(service.cap_add).upper()]:
        yield f"the default route of {_listed(routers)} may leave eth0; write eth+ in any iptables rule for eth0 there"
    for name, service in here.items():
        interfaces = (attachment.get("interface_name", "") for attachment in filter(None, service.networks.values()))
        if any(re.fullmatch(r"eth\d+", interface) for interface in interfaces):
            yield f"{name} may not start, as Docker can give its `interface_name` to the mesh; use one such as lan0"
    subnets = [
        _DOCKER_POOL,
        *_ranges(str([network.ipam for network in project.networks.values() if network.is_bridge])),
    ]
    mesh = next(subnet for subnet in host.subnets if subnet.version == 4)
    stale = []
    for name, service in here.items():
        for key, text in project.settings(service):
            ranges = list(_ranges(text))
            if any(a.overlaps(b) for a, b in product(ranges, subnets)) and not any(map(mesh.subnet_of, ranges)):
                stale.append(f"{key} of {name}")
    if stale:
        yield f"services now connect from {mesh}, not from Docker's subnets; add that range to {_listed(stale)}"
    for name in (name for name in project.names() if name.count(".") == 1):
        yield f"{name} leads to this project for all containers in the mesh; rename it if it is also a public domain"


def _ranges(text: str) -> Iterator[IPv4Network]:
    for cidr in re.findall(r"\d+(?:\.\d+){3}/\d+", text):
        with suppress(ValueError):
            yield IPv4Network(cidr, strict=False)


def _start(name: str, service: Service, project: Project, away: dict[str, Service]) -> Iterator[str]:
    needs = service.depends_on.keys() & away.keys()
    jobs = {other for other in needs if service.depends_on[other].get("condition") == "service_completed_successfully"}
    providers = {other for other in needs if away[other].provider}
    if servers := needs - jobs - providers:
        yield f"{name} starts without waiting for {_listed(servers)}, so it must retry its connections"
    if jobs:
        yield f"{name} starts without waiting for {_listed(jobs)} to finish; start it afterwards, or {_TOGETHER}"
    if providers:
        yield f"{name} gets no variables from the `provider` of {_listed(providers)}; {_TOGETHER}"
    if service.profiles:
        yield f"{name} still starts only with `--profile {service.profiles[0]}`"
    builders = [
        key for key, other in project.services.items() if other.build and project.image(key) == project.image(name)
    ]
    if builders and away.keys() >= set(builders):
        yield f"{name} needs the image of {builders[0]}; build it here with `docker compose build {builders[0]}`"
    if users := [key for key, other in away.items() if name in other.colocated_services()]:
        yield f"{_listed(users)} cannot use a namespace, the volumes or the image of {name} from elsewhere; {_TOGETHER}"


def _host_resources(name: str, service: Service, away: dict[str, Service]) -> Iterator[str]:
    if service.network_mode not in ("", "none") and ":" not in service.network_mode:
        yield f"{name} has `network_mode`, so it is outside the mesh; remove that, or run it beside what it talks to"
    for key in ("ipc", "pid"):
        if others := [other for other in away if getattr(service, key) == getattr(away[other], key) == "host"]:
            yield f"{name} no longer shares `{key}: host` with {_listed(others)}; {_TOGETHER}"
    if service.use_api_socket or any(_DOCKER_FILES.fullmatch(mount.source) for mount in service.volumes):
        yield (
            f"{name} asks Docker for containers, and finds only those of this host; run it on each host, or configure "
            "the other services by name, as in docs/guides/traefik.md"
        )


def _mounts(project: Project, here: dict[str, Service], away: dict[str, Service]) -> Iterator[str]:
    def mounts(services: dict[str, Service]) -> list[tuple[str, PurePath, bool]]:
        return [
            (name, PurePath(source), is_written)
            for name, service in services.items()
            for source, is_written in project.storage(service)
            if source and is_shareable(source)
        ]

    pairs = defaultdict(set)
    for (name, path, writes), (other, other_path, other_writes) in product(mounts(here), mounts(away)):
        outer, inner = sorted((path, other_path))
        if (writes or other_writes) and inner.is_relative_to(outer):
            pairs[str(inner) if inner.is_absolute() else f"the volume {inner}"].add((name, other))
    places = defaultdict(list)
    for place, users in sorted(pairs.items()):
        places[tuple(map(_listed, zip(*users, strict=True)))].append(place)
    for (names, others), shared in places.items():
        yield (
            f"{names} cannot share {_listed(shared)} with {others}, because each host has its own; {_TOGETHER}, "
            "or use network storage for files and TCP for sockets"
        )


def _addresses(project: Project, here: dict[str, Service], away: dict[str, Service]) -> Iterator[str]:
    def uses(pattern: str) -> list[str]:
        return [f"{key} of {name}" for name, service in here.items() for key in project.mentions(service, pattern)]

    aliases, ambiguous = project.aliases()
    for other, service in away.items():
        for key, attachment in service.networks.items():
            network, is_near = project.networks[key], any(key in local.networks for local in here.values())
            for address in network.local_addresses(attachment or {}):
                if (places := uses(re.escape(address))) or is_near:
                    where = f" in {_listed(places)}" if places else ""
                    yield f"{address}{where} leads to {other} only on its own host; use its name, or {_TOGETHER}"
            for name in filter(None, {other, service.container_name, *aliases[other]}):
                if project.is_shared(key) and (places := uses(re.escape(f"{name}.{network.name}"))):
                    yield f"{name}.{network.name} in {_listed(places)} resolves only on its own host; write {name}"
        for port in dict.fromkeys(str(port.published) for port in service.ports if port.published):
            places = uses(rf"(host\.docker\.internal|172\.17\.0\.1):{port}") + [
                f"{key} of {name}"
                for name, local in here.items()
                for key in project.mentions(local, rf"(localhost|127\.0\.0\.1):{port}")
                if local.network_mode == "host" or key == "`logging`"
            ]
            if places:
                yield f"{other} publishes port {port} only on its own host; correct {_listed(places)}, or {_TOGETHER}"
    for alias in ambiguous:
        yield f"the alias {alias} means several services, so it works only within one host; use the services' names"


def _other_containers(
    project: Project, here: dict[str, Service], away: dict[str, Service], host: Host
) -> Iterator[str]:
    present = {*(service.container_name for service in here.values()), *(f"{project.name}-{name}-1" for name in here)}
    present.update(container.name for container in host.containers)
    for name, service in here.items():
        if missing := service.used_containers() - present:
            yield f"{name} uses the container {_listed(missing)}, which is not on this host; {_TOGETHER}"
    for key, network in project.networks.items():
        local, remote = ([name for name in side if key in side[name].networks] for side in (here, away))
        outsiders = host.outsiders(project, key)
        if outsiders and remote:
            cause = f"{_listed(remote)} cannot reach {min(outsiders)} through it, or be reached"
        elif network.external and local and not outsiders:
            cause = f"{_listed(local)} cannot reach the containers of other hosts through it, or be reached"
        else:
            continue
        if host.driver(network) == "bridge":
            yield (
                f"each host has its own network {network.name}, so {cause}; {_TOGETHER}, or put both into the mesh, "
                "as in docs/guides/traefik.md"
            )
