"""The parts of the output of Podman's commands that the agent reads. This module does no I/O."""

from typing import Final

from msgspec import Struct, field

_HEALTH_STATES: Final = "starting", "healthy", "unhealthy"


class _Health(Struct, rename="pascal"):
    status: str = ""


class _State(Struct, rename="pascal"):
    status: str = ""
    pid: int = 0
    health: _Health | None = None


class Config(Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    hostname: str = ""


class _HostConfig(Struct, rename="pascal"):
    network_mode: str = ""
    dns_search: list[str] | None = None
    dns_options: list[str] | None = None


class _Endpoint(Struct, rename="pascal"):
    aliases: list[str] | None = None


class _NetworkSettings(Struct, rename="pascal"):
    networks: dict[str, _Endpoint | None] | None = None


class _Mount(Struct, rename="pascal"):
    type: str = ""
    name: str = ""
    source: str = ""
    driver: str = ""
    is_writable: bool = field(default=False, name="RW")


class Container(Struct, rename="pascal"):
    """A container as `podman inspect` describes it. `config` is required, because it has the labels."""

    id: str
    config: Config
    name: str = ""
    state: _State = field(default_factory=_State)
    pod: str = ""
    is_infra: bool = False
    """True for the container that has the network of a whole pod."""
    mounts: list[_Mount] | None = None
    host_config: _HostConfig = field(default_factory=_HostConfig)
    network_settings: _NetworkSettings = field(default_factory=_NetworkSettings)

    @property
    def labels(self) -> dict[str, str]:
        return self.config.labels or {}

    @property
    def written(self) -> tuple[str, ...]:
        """The host's paths and the names of the local volumes that the container can write to."""
        local = (mount for mount in self.mounts or () if mount.type == "bind" or mount.driver == "local")
        return tuple(mount.name or mount.source for mount in local if mount.is_writable)

    @property
    def health(self) -> str:
        """The result of the health check, or empty if the container has none or does not run."""
        health = self.state.health.status if self.state.health and self.state.status == "running" else ""
        return health if health in _HEALTH_STATES else ""

    @property
    def network_of(self) -> str:
        """The ID of the container whose network this one uses, if any."""
        mode, _, other = self.host_config.network_mode.partition(":")
        return other if mode == "container" else ""

    @property
    def aliases(self) -> dict[str, list[str]]:
        """The container's aliases in each of its networks. It has no networks if it shares another container's."""
        networks = None if self.network_of else self.network_settings.networks
        return {name: (endpoint and endpoint.aliases) or [] for name, endpoint in (networks or {}).items()}


class ListedContainer(Struct, rename="pascal"):
    """A container as `podman ps` lists it."""

    id: str
    names: list[str]
    state: str
    status: str = ""
    """A text such as "Up 3 seconds (healthy)"."""
    pid: int = 0
    pod: str = ""
    labels: dict[str, str] | None = None
    networks: list[str] | None = None

    def matches(self, container: Container) -> bool:
        """Return whether nothing has changed since `container` was inspected."""
        health = next((health for health in _HEALTH_STATES if self.status.endswith(f"({health})")), "")
        return (
            (self.names, self.state, self.pid) == ([container.name], container.state.status, container.state.pid)
            and (self.state != "running" or health == container.health)
            # `inspect` also lists modes such as `none` as networks.
            and {*(self.networks or ())} == container.aliases.keys() - {"none", "host"}
        )


class Pod(Struct, rename="pascal"):
    id: str
    labels: dict[str, str] | None = None


class Event(Struct):
    status: str = field(name="Status")
    id: str = field(default="", name="ID")
    pod: str = field(default="", name="PodID")
    labels: dict[str, str] | None = field(default=None, name="Attributes")
    health_status: str = ""
