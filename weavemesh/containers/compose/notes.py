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
from weavemesh.containers.compose.override import TRAEFIK_LABEL
from weavemesh.containers.compose.project import Project, Service
from weavemesh.containers.docker.own_data import is_shareable
from weavemesh.containers.pods.model import GATEWAY_IPV4

_DOCKER_POOL: Final = IPv4Network("172.16.0.0/12")
"""The range from which Docker takes its first subnets."""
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
        yield from _published_ports(name, service, project, away)
    if watchers := [name for name, service in here.items() if service.watches_docker]:
        yield (
            f"Docker shows {_listed(watchers)} only the containers of this host, and not {_listed(away)}; if that "
            f"matters, {_TOGETHER}, or use their names, as in docs/guides/traefik.md"
        )
    yield from _mounts(project, here, away)
    yield from _addresses(project, here, away)
    yield from _other_containers(project, here, away, host)


def _listed(names: Iterable[str]) -> str:
    *rest, last = sorted(set(names))
    return f"{', '.join(rest)} and {last}" if rest else last


def _uses(project: Project, here: dict[str, Service], pattern: str) -> list[str]:
    return [f"{key} of {name}" for name, service in here.items() for key in project.mentions(service, pattern)]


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
        is_proxied = "traefik.enable" in service.labels and TRAEFIK_LABEL not in service.labels
        if is_proxied and len(service.networks) > 1 and all(project.networks[key].external for key in service.networks):
            yield f"Traefik may now choose the mesh address of {name}; name its network in the label {TRAEFIK_LABEL}"
    # Docker's DNS server knows only this host, and only one of the project's two mesh networks.
    is_divided = here.keys() != project.in_mesh().keys() or len(set(map(project.is_internal, here.values()))) > 1
    if is_divided and (places := _uses(project, here, r"127\.0\.0\.11")):
        yield f"the resolver 127.0.0.11 in {_listed(places)} does not find all services; write {GATEWAY_IPV4}"
    for name in (name for name in project.names() if re.fullmatch(r"[^.]+\.[a-zA-Z]+", name)):
        yield f"{name} leads to this project for all containers in the mesh; rename it if it is also a public domain"
    yield from _subnets(project, here, next(subnet for subnet in host.subnets if subnet.version == 4))


def _subnets(project: Project, here: dict[str, Service], mesh: IPv4Network) -> Iterator[str]:
    own = set(_ranges(str([network.ipam for network in project.networks.values() if network.is_bridge])))
    for subnet in sorted(filter(mesh.overlaps, own)):
        yield f"the subnet {subnet} overlaps the mesh's {mesh}, so its services may not start; choose another"
    stale = []
    for name, service in here.items():
        for key, text in project.settings(service):
            ranges = list(_ranges(text))
            names_bridge = any(a.overlaps(b) for a, b in product(ranges, (_DOCKER_POOL, *own)))
            if names_bridge and not any(map(mesh.subnet_of, ranges)):
                stale.append(f"{key} of {name}")
    if stale:
        yield f"services now connect from {mesh}, not from the Docker subnet in {_listed(stale)}; trust that range too"


def _ranges(text: str) -> Iterator[IPv4Network]:
    # A setting can also be a bare prefix, such as 172.22.1.
    for cidr in (f"{text}.0/24", *re.findall(r"\b\d+(?:\.\d+){3}/[\d.]+", text)):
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
    (aliases, ambiguous), unnamed = project.aliases(), []
    for other, service in away.items():
        for key, attachment in service.networks.items():
            network = project.networks[key]
            for address in network.local_addresses(attachment or {}):
                if places := _uses(project, here, re.escape(address)):
                    remedy = f"{_TOGETHER}, or use its name where a name is allowed"
                    yield f"{address} in {_listed(places)} leads to {other} only on its own host; {remedy}"
                elif any(key in local.networks for local in here.values()):
                    unnamed.append(other)
            for name in sorted({other, service.container_name, *aliases[other]} - {""}):
                if project.is_shared(key) and (places := _uses(project, here, re.escape(f"{name}.{network.name}"))):
                    yield f"{name}.{network.name} in {_listed(places)} resolves only on its own host; write {name}"
    if unnamed:
        yield f"this host cannot reach {_listed(unnamed)} at a fixed address; use names in all configuration files"
    for alias in ambiguous:
        yield f"the alias {alias} means several services, so it works only within one host; use the services' names"


def _published_ports(name: str, service: Service, project: Project, away: dict[str, Service]) -> Iterator[str]:
    gateways = "host.docker.internal", "172.17.0.1", *re.findall(r"([\w.-]+)[=:]host-gateway", str(service.extra_hosts))
    for other, port in sorted(
        {(key, str(port.published)) for key in away for port in away[key].ports if port.published}
    ):
        # The port may have a setting of its own.
        ending = f"(:{port})?(?![:=])" if port in service.environment.values() else f":{port}"
        places = project.mentions(service, f"({'|'.join(map(re.escape, gateways))}){ending}")
        loopback = project.mentions(service, rf"(localhost|127\.0\.0\.1){ending}")
        if places := places + [key for key in loopback if service.network_mode == "host" or key == "`logging`"]:
            remedy = f"correct {_listed(places)} of {name}, or {_TOGETHER}"
            yield f"{other} publishes port {port} only on its own host; {remedy}"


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
