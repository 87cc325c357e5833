"""A client for the Docker Engine API (HTTP on a unix socket), including its event stream.

Every call raises OSError if dockerd is not running. Request paths carry no API version, because no single version is
accepted by all Docker releases. dockerd therefore responds in its own API version, so a field is optional here if any
version omits it or sets it to null.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from ipaddress import ip_network
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct, field

from weavemesh.api.http_client import RECEIVE_BYTES, Exchange
from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker import daemon

T = TypeVar("T")

NETWORK = "weavemesh"
"""The name of the Docker network, and of its network driver and IPAM driver."""
PROGRAM = "docker"
GATEWAY_BRIDGE = "docker_gwbridge"
"""Name of Docker's gateway bridge network, which dockerd does not list among a container's networks."""
ANSWER_S = 60.0
"""Timeout for a response from dockerd. It is long, because dockerd may be busy starting containers."""
EVENT_BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of one line of the event stream. A typical event is about 10 KB."""

_BAD_REQUEST, _NOT_FOUND = 400, 404


class EngineError(ConnectionError):
    """dockerd has rejected a request or sent an invalid response, or its state conflicts with the operation."""

    def __init__(self, sentence: str, *, remedy: str = "") -> None:
        """Create an error with a message and a remedy. The remedy is empty if the message comes from dockerd itself."""
        super().__init__(f"{sentence}; {remedy}" if remedy else sentence)
        self.sentence, self.remedy = sentence, remedy


class _Health(Struct, rename="pascal"):
    status: str = ""


class _State(Struct, rename="pascal"):
    pid: int = 0
    paused: bool = False
    error: str = ""
    """The error message from the last attempt to start the container, or an empty string if it started."""
    health: _Health | None = None


class _Named(Struct, rename="pascal"):
    name: str = ""


class _HostConfig(Struct, rename="pascal"):
    network: str = field(default="", name="NetworkMode")
    restart_policy: _Named = field(default_factory=_Named)
    port_bindings: dict[str, Any] | None = None
    auto_remove: bool = False
    dns: list[str] | None = None
    dns_search: list[str] | None = None
    dns_options: list[str] | None = None


class _Binding(Struct, rename="pascal"):
    host_ip: str = ""
    host_port: str = ""


class _NetworkSettings(Struct, rename="pascal"):
    networks: dict[str, dict[str, Any] | None] | None = None
    ports: dict[str, list[_Binding] | None] | None = None
    """The bindings of a running container by port, such as "80/tcp". They include the ports that Docker has chosen."""


class _Config(Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    hostname: str = ""
    domainname: str = ""
    stop_signal: str | None = None


class _Mount(Struct, rename="pascal"):
    type: str = ""
    name: str = ""
    source: str = ""
    destination: str = ""
    driver: str = ""
    is_writable: bool = field(default=False, name="RW")


class _ContainerBase(Struct, rename="pascal", kw_only=True):
    id: str
    """The full container ID, which has 64 hexadecimal digits."""
    host_config: _HostConfig = field(default_factory=_HostConfig)
    network_settings: _NetworkSettings | None = None
    mounts: list[_Mount] | None = None

    @property
    def endpoints(self) -> dict[str, dict[str, Any]]:
        """The container's settings in each of its networks, by network name."""
        networks = self.network_settings.networks if self.network_settings else None
        return {name: endpoint or {} for name, endpoint in (networks or {}).items()}

    @property
    def network_of(self) -> str:
        """The ID or the name of the container whose network this one uses, if any."""
        mode, _, other = self.host_config.network.partition(":")
        return other if mode == "container" else ""

    @property
    def fixed_addresses(self) -> set[str]:
        """The addresses that were chosen with `--ip`, in any network."""
        return {(end.get("IPAMConfig") or {}).get("IPv4Address") or "" for end in self.endpoints.values()} - {""}


class ListedContainer(_ContainerBase):
    """A container as `docker ps` lists it, with fewer details than `docker inspect` gives."""

    names: list[str] | None = None
    labels: dict[str, str] | None = None
    state: str = ""

    @property
    def name(self) -> str:
        """The container's primary name, as opposed to the names that `--link` adds, such as /web/db."""
        return min(self.names or [self.id], key=lambda name: name.count("/")).removeprefix("/")


class Container(_ContainerBase):
    """A running or stopped container, as `docker inspect` describes it."""

    slashed_name: str = field(name="Name")
    state: _State
    config: _Config = field(default_factory=_Config)

    @property
    def written(self) -> list[str]:
        """The host's paths and the names of the local volumes that the container can write to."""
        local = (mount for mount in self.mounts or () if mount.type == "bind" or mount.driver == "local")
        return [mount.name or mount.source for mount in local if mount.is_writable]

    @property
    def labels(self) -> dict[str, str]:
        return self.config.labels or {}

    @property
    def name(self) -> str:
        """The container's name, without the leading slash."""
        return self.slashed_name.removeprefix("/")

    @property
    def netns(self) -> Path | None:
        """The path of the container's network namespace, or None if it is stopped or shares another container's."""
        if not self.state.pid or self.network_of:
            return None
        return Path(f"/proc/{self.state.pid}/ns/net")


class _Subnet(Struct, rename="pascal"):
    subnet: str | None = None


class _Ipam(Struct, rename="pascal"):
    config: list[_Subnet] | None = None


class _Member(Struct, rename="pascal"):
    name: str = ""
    ipv4: str = field(default="", name="IPv4Address")
    """The IPv4 address in CIDR notation."""
    ipv6: str = field(default="", name="IPv6Address")


class Network(Struct, rename="pascal"):
    """A Docker network of any driver."""

    id: str
    name: str
    driver: str = ""
    internal: bool = False
    ipam: _Ipam = field(default_factory=_Ipam, name="IPAM")
    options: dict[str, str] | None = None
    labels: dict[str, str] | None = None
    containers: dict[str, _Member] | None = None
    """The running containers in the network, by ID. `network()` fills this in, but `networks()` does not."""

    @property
    def subnets(self) -> list[IPNetwork]:
        """The network's IPv4 and IPv6 subnets."""
        return [ip_network(config.subnet, strict=False) for config in self.ipam.config or () if config.subnet]


class Volume(Struct, rename="pascal"):
    """A Docker volume of any driver."""

    name: str
    driver: str = "local"
    mountpoint: str = ""
    options: dict[str, str] | None = None


class _Volumes(Struct, rename="pascal"):
    volumes: list[Volume] | None = None


class _ImageConfig(Struct, rename="pascal"):
    volumes: dict[str, Any] | None = None


class _Image(Struct, rename="pascal"):
    config: _ImageConfig | None = None


class Pool(Struct, rename="pascal"):
    """An address pool from which dockerd allocates the subnets of new networks."""

    base: str
    prefixlen: int = field(name="Size")


class _Info(Struct, rename="pascal"):
    default_address_pools: list[Pool] | None = None


class _Version(Struct, rename="pascal"):
    version: str = ""


class _Actor(Struct):
    id: str = field(name="ID")
    attributes: dict[str, str] | None = field(default=None, name="Attributes")


class Event(Struct, rename="pascal"):
    """An event of a container or a network, from dockerd's event stream."""

    actor: _Actor
    action: str = ""

    @property
    def signal(self) -> str:
        """The signal number of a `kill` event, or an empty string for other events."""
        return (self.actor.attributes or {}).get("signal", "")

    @property
    def subject(self) -> str:
        """The ID of the container or network that the event concerns. For the network events `connect` and
        `disconnect`, it is the ID of the container.
        """
        if self.action in ("connect", "disconnect"):
            return (self.actor.attributes or {}).get("container", self.actor.id)
        return self.actor.id


async def ask(method: str, path: str, content: object = None) -> Any:
    """Send a request and return the decoded response, or None if the object to get or delete does not exist.

    Raises EngineError if dockerd rejects the request, and OSError if it is unreachable or does not respond in time.
    """
    exchange = Exchange(method, path, b"" if content is None else msgspec.json.encode(content), host="docker")
    async with asyncio.timeout(ANSWER_S):
        async for _ in _receive(exchange):
            pass
    status = exchange.status
    if status == _NOT_FOUND and method != "POST":
        return None
    decoded = _decode(bytes(exchange.body))
    if status >= _BAD_REQUEST:
        raise EngineError(str(decoded.get("message", status)))
    return decoded


def _decode(answer: bytes) -> Any:
    try:
        return msgspec.json.decode(answer) if answer else {}
    except msgspec.DecodeError as error:
        raise EngineError(f"dockerd answers {answer[:200].decode(errors='replace').strip()!r}") from error


def _convert(decoded: object, kind: type[T]) -> T:
    try:
        return msgspec.convert(decoded, kind)
    except msgspec.ValidationError as error:
        raise EngineError(
            f"dockerd's response cannot be parsed: {error}", remedy="report this with `docker version`"
        ) from error


async def inspect(name_or_id: str) -> Container | None:
    """Return the container with this name or ID, or None if it does not exist."""
    decoded = await ask("GET", f"/containers/{quote(name_or_id, safe='')}/json")
    return None if decoded is None else _convert(decoded, Container)


async def containers(*, with_stopped: bool = False) -> list[ListedContainer]:
    """Return the running containers, and also the stopped containers if `with_stopped` is set."""
    return _convert(await ask("GET", f"/containers/json?all={with_stopped:d}") or [], list[ListedContainer])


async def network(name: str) -> Network | None:
    """Return the network with this name or ID, or None if it does not exist."""
    decoded = await ask("GET", f"/networks/{name}")
    return None if decoded is None else _convert(decoded, Network)


async def networks() -> list[Network]:
    """Return all Docker networks, without their containers."""
    return _convert(await ask("GET", "/networks") or [], list[Network])


async def volumes() -> list[Volume]:
    """Return all Docker volumes."""
    return _convert(await ask("GET", "/volumes") or {}, _Volumes).volumes or []


async def image_volumes(image: str) -> list[str] | None:
    """Return the paths that an image declares as volumes, or None if this host lacks the image."""
    decoded = await ask("GET", f"/images/{quote(image, safe='/:@')}/json")
    if decoded is None:
        return None
    config = _convert(decoded, _Image).config or _ImageConfig()
    return list(config.volumes or ())


async def address_pools() -> list[Pool]:
    """Return dockerd's `default-address-pools` setting, or an empty list if it is not set."""
    return _convert(await ask("GET", "/info") or {}, _Info).default_address_pools or []


async def version() -> str:
    """Return dockerd's version, such as 26.1.5+dfsg1."""
    return _convert(await ask("GET", "/version") or {}, _Version).version


async def events(kind: str, *actions: str) -> AsyncGenerator[Event | None, None]:
    """Yield the events of type `kind` ("container" or "network") with one of `actions`, until dockerd exits.

    The first item is None, which signals that the subscription is active and no later event will be missed. The actions
    for containers may include the network events `connect` and `disconnect`.
    """
    kinds = {kind: True} | ({"network": True} if "connect" in actions else {})
    filters = quote(msgspec.json.encode({"type": kinds, "event": dict.fromkeys(actions, True)}))
    exchange = Exchange("GET", f"/events?filters={filters}", b"", host="docker")
    async with aclosing(_receive(exchange)) as arrivals:
        async with asyncio.timeout(ANSWER_S):
            await anext(arrivals)
        yield None
        while True:
            *lines, exchange.body = exchange.body.split(b"\n")
            for line in lines:
                yield _convert(_decode(bytes(line)), Event)
            if len(exchange.body) > EVENT_BYTES_MAX:
                raise EngineError(f"an event of dockerd is larger than {EVENT_BYTES_MAX} bytes")
            try:
                await anext(arrivals)
            except (StopAsyncIteration, ConnectionError):
                return


async def _receive(exchange: Exchange) -> AsyncGenerator[None, None]:
    """Send the request. Yield when the response headers have arrived, and again after each subsequent chunk."""
    if daemon.process_id() is None:
        raise ConnectionError("Docker is not running")
    reader, writer = await asyncio.open_unix_connection(daemon.SOCKET)
    try:
        writer.write(exchange.request)
        while not exchange.is_complete:
            exchange.receive(await reader.read(RECEIVE_BYTES))
            if exchange.status:
                yield
    finally:
        writer.close()
