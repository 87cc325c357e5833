"""The parts of a Compose project that the mesh needs, as `docker compose config` prints them.

Compose has already merged the files and resolved `extends`, `include` and variables. The environment and the
commands may contain secrets, so they are only searched, and never written or printed. This module does no I/O.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from weavemesh.base.errors import UserError

DRIVER: Final = "weavemesh"
"""The name of the mesh's Docker drivers, and of the network that the agent creates."""
_DOCKER_FILES: Final = re.compile(r".*/docker\.sock|/var/lib/docker(/containers|/volumes)?")
NETWORK_STORAGE: Final = ("nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "fuse.glusterfs", "fuse.sshfs")
"""The types of file system that several hosts can share."""
_SEARCHED: Final = ("command", "entrypoint", "healthcheck", "post_start", "pre_stop", "dns", "extra_hosts", "logging")


class Network(Struct, frozen=True):
    name: str = ""
    driver: str = ""
    internal: bool = False
    external: bool = False
    driver_opts: Mapping[str, Any] = {}
    ipam: Mapping[str, Any] = {}
    enable_ipv6: bool = False
    attachable: bool = False

    @property
    def is_mesh(self) -> bool:
        return DRIVER in (self.name, self.driver)

    @property
    def is_bridge(self) -> bool:
        return self.driver in ("", "bridge") and not self.is_mesh

    def local_addresses(self, attachment: Mapping[str, Any]) -> list[str]:
        """Return a service's fixed addresses in this network, if only its own host can reach them."""
        fixed = [attachment.get(key) for key in ("ipv4_address", "ipv6_address", "link_local_ips")]
        return _text(fixed).split() if self.is_bridge else []


class Resource(Struct, frozen=True):
    """A volume, config or secret."""

    name: str = ""
    driver: str = "local"
    driver_opts: Mapping[str, Any] = {}
    file: str = ""
    content: str = ""


class Mount(Struct, frozen=True):
    type: str = ""
    source: str = ""
    target: str = ""
    read_only: bool = False
    volume: Mapping[str, Any] = {}


class Storage(NamedTuple):
    """A path of the host or a local volume, as one service mounts it."""

    source: str
    """The absolute path, or Docker's name of the volume. It is empty for an anonymous volume."""
    is_written: bool = True
    target: str = ""
    """The path in the container."""
    subpath: str = ""
    """The part of the volume that is mounted."""

    @property
    def is_volume(self) -> bool:
        return not self.source.startswith("/")

    @property
    def path(self) -> PurePath:
        return PurePath(self.source, self.subpath)

    @property
    def description(self) -> str:
        return f"the volume {self.path}" if self.is_volume else str(self.path)


class Deploy(Struct, frozen=True):
    replicas: int | None = None


class Port(Struct, frozen=True):
    published: str | int = ""


class Build(Struct, frozen=True):
    additional_contexts: Mapping[str, str] = {}


class Service(Struct, frozen=True):
    networks: Mapping[str, dict[str, Any] | None] = {}
    """The service's settings in each of its networks."""
    network_mode: str = ""
    depends_on: Mapping[str, dict[str, str | bool]] = {}
    links: tuple[str, ...] = ()
    """The service's links, each in the form SERVICE or SERVICE:ALIAS."""
    container_name: str = ""
    hostname: str = ""
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_opt: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    scale: int | None = None
    deploy: Deploy | None = None
    volumes: tuple[Mount, ...] = ()
    volumes_from: tuple[str, ...] = ()
    pid: str = ""
    ipc: str = ""
    image: str = ""
    build: Build | None = None
    external_links: tuple[str, ...] = ()
    ports: tuple[Port, ...] = ()
    configs: tuple[Mount, ...] = ()
    secrets: tuple[Mount, ...] = ()
    cap_add: tuple[str, ...] = ()
    mac_address: str = ""
    use_api_socket: bool = False
    labels: Mapping[str, str] = {}
    environment: dict[str, str | None] = {}
    env_file: tuple[Any, ...] = ()
    command: object = None
    entrypoint: object = None
    healthcheck: object = None
    extra_hosts: object = None
    logging: object = None
    pre_start: object = None
    post_start: object = None
    pre_stop: object = None
    provider: object = None
    mounted_files: dict[str, str] = {}
    """The text of the small files that the service mounts, by path. It does not come from Compose."""

    @property
    def watches_docker(self) -> bool:
        return self.use_api_socket or any(_DOCKER_FILES.fullmatch(mount.source) for mount in self.volumes)

    def network_aliases(self) -> set[str]:
        return {alias for attachment in filter(None, self.networks.values()) for alias in attachment.get("aliases", ())}

    def used_containers(self) -> set[str]:
        """Return the containers that the service refers to by their own names."""
        modes = (self.network_mode, self.pid, self.ipc, *self.volumes_from)
        names = {mode.split(":")[1] for mode in modes if mode.startswith("container:")}
        return names | {link.partition(":")[0] for link in self.external_links}

    def colocated_services(self) -> set[str]:
        """Return the services whose namespaces, mounts or images this service uses. They must run on the same host."""
        contexts = self.build.additional_contexts.values() if self.build else ()
        modes = (mode for mode in (self.network_mode, self.pid, self.ipc, *contexts) if mode.startswith("service:"))
        mounts = (source.partition(":")[0] for source in self.volumes_from if not source.startswith("container:"))
        return {*(mode.removeprefix("service:") for mode in modes), *mounts}


class Project(Struct, frozen=True):
    name: str
    services: Mapping[str, Service] = {}
    networks: Mapping[str, Network] = {}
    volumes: Mapping[str, Resource] = {}
    configs: Mapping[str, Resource] = {}
    secrets: Mapping[str, Resource] = {}
    profiles_variable: str = field(default="", name="x-weavemesh-profiles")
    """COMPOSE_PROFILES, as Compose reads it for this project."""

    @property
    def profiles(self) -> set[str]:
        """The profiles that are enabled. `*` stands for all."""
        return {profile.strip() for profile in self.profiles_variable.split(",")}

    def has_enabled_profile(self, name: str) -> bool:
        """Return whether a service needs no profile, or one of its profiles is enabled."""
        needed = self.services[name].profiles
        return not needed or not self.profiles.isdisjoint({"*", *needed})

    def is_enabled(self, name: str) -> bool:
        """Return whether a plain `docker compose up` starts a service."""
        service = self.services[name]
        replicas = service.deploy.replicas if service.deploy else None
        return self.has_enabled_profile(name) and 0 not in (service.scale, replicas)

    def in_mesh(self) -> dict[str, Service]:
        """Return the services that can join the mesh."""
        return {
            name: service for name, service in self.services.items() if not (service.network_mode or service.provider)
        }

    def outside_mesh(self) -> list[str]:
        """Return the services that have a network, but none that the override or the project's policies cover."""

        def is_outside(service: Service) -> bool:
            # Compose refuses a cycle.
            if service.network_mode.startswith("service:"):
                return is_outside(self.services.get(service.network_mode.removeprefix("service:"), Service()))
            return service.network_mode not in ("", "none")

        return [name for name, service in self.services.items() if is_outside(service)]

    def with_internal(self, names: Collection[str]) -> "Project":
        """Return a copy in which the external networks with these names are internal, which only Docker knows."""
        found = (key for key, network in self.networks.items() if network.external and network.name in names)
        return replace(
            self, networks={**self.networks, **{key: replace(self.networks[key], internal=True) for key in found}}
        )

    def names(self) -> list[str]:
        """Return the DNS names of all services."""
        aliases = (alias for service_aliases in self.aliases()[0].values() for alias in service_aliases)
        own_names = (name for service in self.in_mesh().values() for name in (service.container_name, service.hostname))
        return sorted({*self.services, *aliases, *own_names} - {""})

    def image(self, name: str) -> str:
        return self.services[name].image.removesuffix(":latest") or f"{self.name}-{name}"

    def settings(self, service: Service) -> Iterator[tuple[str, str]]:
        """Yield the name and text of each setting that can refer to another service."""
        yield from ((key, text or "") for key, text in (*service.environment.items(), *service.labels.items()))
        yield from service.mounted_files.items()
        yield from ((f"`{key}`", _text(getattr(service, key))) for key in _SEARCHED)
        yield from ((f"the config {mount.source}", self.configs[mount.source].content) for mount in service.configs)

    def mentions(self, service: Service, pattern: str) -> list[str]:
        """Return the settings that contain `pattern`, but not as part of a longer name or address."""
        search = re.compile(rf"(?<![\w.-]){pattern}(?!\.?[\w-])", re.IGNORECASE).search
        return [key for key, text in self.settings(service) if search(text)]

    def storage(self, service: Service) -> Iterator[Storage]:
        """Yield each path of the host and each local volume that a service mounts, also as a config or a secret."""
        for mount in service.volumes:
            volume = self.volumes.get(mount.source, Resource())
            options = volume.driver_opts
            is_local = volume.driver == "local" and options.get("type") not in NETWORK_STORAGE
            if mount.type not in ("bind", "volume") or not is_local:
                continue
            source = options.get("device", "") if "bind" in options.get("o", "") else volume.name or mount.source
            yield Storage(
                source.rstrip("/") or source,
                is_written=not mount.read_only,
                target=mount.target,
                subpath=mount.volume.get("subpath", ""),
            )
        for mounts, files in ((service.configs, self.configs), (service.secrets, self.secrets)):
            paths = (files[mount.source].file for mount in mounts)
            yield from (Storage(path, is_written=False) for path in paths if path)

    def is_internal(self, service: Service) -> bool:
        """Return whether all of the service's networks are known to be internal. See also `Host.confines`."""
        return all(self.networks[key].internal for key in service.networks)

    def is_shared(self, key: str) -> bool:
        """Return whether other projects can use the network `key`, because it is external or has a fixed name."""
        return self.networks[key].external or self.networks[key].name != f"{self.name}_{key}"

    def replaced_networks(self) -> set[str]:
        """Return the keys of the project's plain bridge networks, which the mesh network replaces."""
        _, ambiguous = self.aliases()
        special = {
            key
            for service in self.services.values()
            for key, attachment in service.networks.items()
            if attachment and (attachment.keys() - {"aliases"} or set(ambiguous) & set(attachment.get("aliases", ())))
        }
        # A service that is told a network's name usually starts containers in it, or looks up their addresses there.
        special.update(
            key
            for key, network in self.networks.items()
            for service in self.services.values()
            if service.network_mode == network.name or self.mentions(service, re.escape(network.name))
        )
        # A `pre_start` container has only Docker's DNS, which would not find a service in the mesh's internal network.
        hooked = (key for service in self.services.values() if service.pre_start for key in service.networks)
        special.update(key for key in hooked if self.networks[key].internal)
        return {
            key
            for key, network in self.networks.items()
            if network.is_bridge
            and not (network.driver_opts or network.ipam or network.enable_ipv6 or network.attachable)
            if key not in special and not self.is_shared(key)
        }

    def aliases(self) -> tuple[dict[str, list[str]], list[str]]:
        """Return a pair: the unambiguous aliases of each service, and the ambiguous aliases.

        An alias is ambiguous if it refers to different services in different networks. The mesh cannot support such an
        alias, because mesh names are scoped to the project rather than to a network.
        """
        networks: dict[str, dict[str, set[str]]] = {}
        for name, service in self.in_mesh().items():
            for key, attachment in service.networks.items():
                for alias in (name, *((attachment or {}).get("aliases", ()))):
                    networks.setdefault(alias, {}).setdefault(name, set()).add(key)
            for target, _, alias in (link.partition(":") for link in service.links):
                networks.setdefault(alias or target, {}).setdefault(target, set())
        ambiguous = [alias for alias, users in networks.items() if users.keys() - {alias} and _share_no_network(users)]
        names = {
            name: sorted(alias for alias in networks.keys() - {name, *ambiguous} if name in networks[alias])
            for name in self.services
        }
        return names, sorted(ambiguous)

    def check_placement(self, local_services: Collection[str]) -> None:
        """Raise UserError unless the services in `local_services` exist and can run apart from the other services."""
        for name in local_services:
            if name not in self.services:
                suggestions = name.split(",") if "," in name else get_close_matches(name, self.services, 1)
                remedy = (
                    f"write {' '.join(suggestions)}"
                    if suggestions
                    else f"choose among {', '.join(sorted(self.services))}"
                )
                if name in ("build", "config", "exec", "logs", "run"):
                    remedy = f"`weavemesh compose` only prepares the project, so use `docker compose {name}`"
                raise UserError(f"the project {self.name} has no service {name!r}", remedy=remedy, exit_status=2)
            if missing := sorted(self.services[name].colocated_services().difference(local_services)):
                raise UserError(
                    f"{name} uses a namespace, the volumes or the image of {missing[0]}, so they must run on one host",
                    remedy=f"name {missing[0]} too",
                    exit_status=2,
                )


def _text(value: object) -> str:
    value = list(value.values()) if isinstance(value, dict) else value
    return " ".join(map(_text, value)) if isinstance(value, list | tuple) else str(value or "")


def _share_no_network(networks_by_service: Mapping[str, set[str]]) -> bool:
    return len(networks_by_service) > 1 and not set.intersection(*networks_by_service.values())
