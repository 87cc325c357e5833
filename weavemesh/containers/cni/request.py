"""Decodes and validates the calls of a container runtime: the CNI_* variables and the configuration on stdin.

Configuration keys are case-insensitive, as in Go, because runtimes send both `HostPort` and `hostPort`.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, TypeVar

import msgspec
from msgspec import UNSET, Struct, field
from msgspec.structs import replace

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPAddress
from weavemesh.containers.cni.frame import Call
from weavemesh.containers.cni.pod_options import PodOptions, decode_ip, decode_pod_options
from weavemesh.containers.cni.port_mappings import decode_port_mappings
from weavemesh.containers.cni.result import NEWEST_VERSION, VERSIONS, CniError, Dns, ErrorCode
from weavemesh.containers.pods.model import IPAM_PREFIX, Bridge
from weavemesh.mesh.directory.model import PublishedPort

T = TypeVar("T")

IDENTIFIER_CHARACTERS_MAX = 255
"""Maximum length of container IDs and network names. The specification has no limit, but runtimes use at most 64."""
INTERFACE_NAME_CHARACTERS_MAX = 15  # IFNAMSIZ - 1
CONFIG_DEPTH_MAX = 64
"""Maximum nesting depth of a CNI configuration. The limit prevents a RecursionError. Real configurations have 6 levels.
"""
OLDEST_VERSION = VERSIONS[0]
ENGINE_VARIABLE = "CNI_WEAVEMESH_ENGINE"
"""The variable in which the executable names the engine that has called it, if that is Podman or nerdctl."""

# The syntax of container IDs and network names, from the section "Parameters" of the CNI specification.
_IDENTIFIER = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.\-]*", re.ASCII)
_UNREADABLE = "the network configuration on stdin cannot be decoded"
_BYPASS_HOST = frozenset(("macvlan", "macvtap", "ipvlan", "vlan", "host-device", "sriov", "ib-sriov", "dummy", "tap"))
"""Plugins whose containers bypass this host's routing table, and therefore cannot reach the mesh."""
_NOT_IN_INTERFACE_NAME = re.compile(r"[/:\s\x00]")


class Command(StrEnum):
    """The commands of the CNI specification."""

    ADD = "ADD"
    DEL = "DEL"
    CHECK = "CHECK"
    GC = "GC"
    STATUS = "STATUS"
    VERSION = "VERSION"


_MIN_VERSIONS = {Command.CHECK: "0.4.0", Command.GC: "1.1.0", Command.STATUS: "1.1.0"}
_REQUIRED_VARIABLES = {
    Command.ADD: ("CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"),
    Command.CHECK: ("CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"),
    Command.DEL: ("CNI_CONTAINERID", "CNI_IFNAME"),
}


SECOND_INTERFACE = "mesh0"
"""Default name of the mesh interface if an earlier plugin in the chain has already created CNI_IFNAME."""


def is_attachment(ident: str) -> bool:
    """Return whether `ident` names a container interface that weavemesh itself created in response to a CNI ADD."""
    network, _, rest = ident.partition("/")
    return rest.count("/") == 1 and ":" not in network


def make_ident(network: str, container_id: str, ifname: str, *, is_ipam: bool) -> str:
    """Return the ident of an attachment. It does not include the path of the namespace, which can change."""
    return f"{IPAM_PREFIX if is_ipam else ''}{network}/{container_id}/{ifname}"


class PreviousAddress(Struct, frozen=True):
    """An address in the `prevResult` that the runtime passes back."""

    ifname: str
    """Name of the container interface that has the address, or an empty string if the result does not say."""
    address: IPAddress


class Request(Struct, frozen=True):
    """A validated CNI call. Fields that the command does not use keep their defaults."""

    command: Command
    version: str
    is_ipam: bool = False
    network: str = ""
    container_id: str = ""
    ifname: str = ""
    netns: str = ""
    """The value of CNI_NETNS, exactly as the runtime passed it."""
    pod_options: PodOptions = field(default_factory=PodOptions)
    dns: Dns = field(default_factory=Dns)
    pod_ifname: str = ""
    """The name of the mesh interface in the container.

    It differs from `ifname` if an earlier plugin in the chain has already created that interface.
    """
    is_default: bool = True
    """True if the pod's default route should use the mesh interface."""
    previous: tuple[PreviousAddress, ...] | None = None
    """For CHECK: the addresses in the result of the ADD, or None if the runtime passed no result."""
    chained: Mapping[str, object] | None = None
    """For ADD: the result of the earlier plugins in the chain, unchanged."""
    valid: frozenset[str] | None = None
    """For GC: the idents of the attachments that are still valid, or None if the runtime did not list them."""
    gateway: IPAddress | None = None
    """For the IPAM plugin: the gateway in the configuration."""
    routes: tuple[object, ...] = ()
    """For the IPAM plugin: the routes in the configuration, unchanged."""
    plugin: str = ""
    """For the IPAM plugin: the type of the calling plugin, which creates the interface."""
    bridge: Bridge | None = None
    """For the IPAM plugin: the settings of the calling plugin if it is `bridge`, and otherwise None."""
    engine: str = ""
    """For ADD: the container engine that has the container's labels but does not send them, if there is one."""
    ports: tuple[PublishedPort, ...] = ()
    """For ADD: the ports that the agent must publish."""

    @property
    def ident(self) -> str:
        """The ident for the network, container and interface that this CNI call names."""
        return make_ident(self.network, self.container_id, self.ifname, is_ipam=self.is_ipam)


class _Interface(msgspec.Struct):
    name: str = ""
    sandbox: str | None = None


class _Ip(msgspec.Struct):
    address: str
    interface: int | None = None


class _Previous(msgspec.Struct):
    interfaces: list[_Interface] | None = None
    ips: list[_Ip] | None = None


class _Config(msgspec.Struct):
    """The parts of a network configuration that this plugin uses, with their keys in lower case."""

    cniversion: str | None = None
    name: str | None = None
    type: str | None = None
    dns: object = None
    prevresult: object = None
    runtimeconfig: object = None
    args: object = None
    interfacename: str | None = None
    defaultroute: bool | None = None
    ipam: object = None
    attachments: object = msgspec.field(default=UNSET, name="cni.dev/valid-attachments")
    misnamed_attachments: object = msgspec.field(default=UNSET, name="cni.dev/attachments")
    """The container interfaces that a CNI GC call must keep. The original text of CNI specification 1.1.0 put this list
    under "cni.dev/attachments" instead of "cni.dev/valid-attachments".
    """


class _Attachment(msgspec.Struct):
    containerid: str
    ifname: str


class _Ipam(msgspec.Struct):
    gateway: str | None = None
    routes: list[object] | None = None


class _Bridge(msgspec.Struct):
    bridge: str | None = None
    vlan: int | None = None
    isgateway: bool | None = None
    isdefaultgateway: bool | None = None
    ipmasq: bool | None = None


_NO_IPAM, _NO_PREVIOUS = _Ipam(), _Previous()


def decode(call: Call) -> Request:
    """Decode and validate a CNI call. If it is invalid, raise CniError with the code that the CNI specification
    assigns.

    A VERSION call never fails. The returned request then has the configuration's CNI version if possible.
    """
    command = _decode_command(call.environment)
    if command is Command.VERSION:
        return Request(command, version_of(call))
    config = _decode_config(call.stdin)
    version = config.cniversion or OLDEST_VERSION
    _check_version(command, version)
    if not _is_identifier(config.name or ""):
        raise CniError(ErrorCode.INVALID_CONFIG, f"the network's name {config.name!r} is missing or invalid")
    _check_environment(command, call.environment)
    request = Request(
        command=command,
        version=version,
        is_ipam=call.is_ipam,
        network=config.name or "",
        container_id=call.environment.get("CNI_CONTAINERID", ""),
        ifname=call.environment.get("CNI_IFNAME", ""),
        netns=call.environment.get("CNI_NETNS", ""),
    )
    # Decode the remaining fields only for the commands that use them, so that an invalid field cannot fail a DEL.
    match command:
        case Command.ADD:
            return _decode_add(request, config, call)
        case Command.CHECK:
            return replace(request, previous=_addresses_of(config.prevresult))
        case Command.GC:
            return replace(request, valid=_valid_idents(request, config))
        case _:
            return request


def _decode_add(request: Request, config: _Config, call: Call) -> Request:
    """Return a copy of `request` that also has the fields that are specific to ADD."""
    if request.is_ipam and config.type in _BYPASS_HOST:
        raise CniError(
            ErrorCode.INVALID_CONFIG,
            f"containers of the plugin {config.type} cannot reach the mesh, because this host does not route for them",
            f'use bridge or ptp, or give {config.type} another IPAM plugin and add {{"type": "weavemesh"}} after it',
        )
    pod_options = decode_pod_options(config.runtimeconfig, config.args, call.environment.get("CNI_ARGS", ""))
    ipam = _convert(config.ipam, _Ipam) if config.ipam else _NO_IPAM
    previous = _convert(config.prevresult, _Previous) if config.prevresult else _NO_PREVIOUS
    is_second = any(interface.name == request.ifname and interface.sandbox for interface in previous.interfaces or [])
    pod_ifname = request.ifname
    if is_second:
        pod_ifname = SECOND_INTERFACE if config.interfacename is None else config.interfacename
    if not _is_interface_name(pod_ifname) or (is_second and pod_ifname == request.ifname):
        raise CniError(ErrorCode.INVALID_CONFIG, f"interfaceName {pod_ifname!r} is invalid or in use")
    try:
        gateway = decode_ip(ipam.gateway) if ipam.gateway else None
    except ValueError as error:
        raise CniError(ErrorCode.INVALID_CONFIG, "ipam.gateway is not an address", str(error)) from error
    return replace(
        request,
        pod_options=pod_options,
        dns=pod_options.dns or (_convert(config.dns, Dns) if config.dns else Dns()),
        pod_ifname=pod_ifname,
        is_default=not is_second if config.defaultroute is None else config.defaultroute,
        chained=_chained(call.stdin) if config.prevresult else None,
        gateway=gateway,
        routes=tuple(ipam.routes or ()),
        plugin=(config.type or "") if request.is_ipam else "",
        bridge=_decode_bridge(call.stdin) if config.type == "bridge" else None,
        engine=call.environment.get(ENGINE_VARIABLE, ""),
        ports=() if request.is_ipam else decode_port_mappings(config.runtimeconfig),
    )


def _decode_bridge(stdin: bytes) -> Bridge:
    settings = _convert(_lower_keys(_json(stdin), 0), _Bridge)
    return Bridge(
        name=settings.bridge or "cni0",
        vlan=settings.vlan or 0,
        is_gateway=bool(settings.isgateway or settings.isdefaultgateway),
        is_default_gateway=bool(settings.isdefaultgateway),
        masquerades=bool(settings.ipmasq),
    )


def _chained(stdin: bytes) -> Mapping[str, object] | None:
    """Return the CNI configuration's `prevResult` without lowercasing its keys, so it can be passed on unchanged."""
    config = _json(stdin)
    return next((value for key, value in config.items() if str(key).lower() == "prevresult"), None)


def _valid_idents(request: Request, config: _Config) -> frozenset[str] | None:
    attachments = config.misnamed_attachments if config.attachments is UNSET else config.attachments
    if attachments is UNSET:
        return None
    # Go encodes a nil slice as null.
    valid = [] if attachments is None else _convert(attachments, list[_Attachment])
    return frozenset(
        make_ident(request.network, kept.containerid, kept.ifname, is_ipam=request.is_ipam) for kept in valid
    )


def version_of(call: Call) -> str:
    """Return the CNI version for the response: the call's version if it is supported, and otherwise the newest.

    This also works for invalid calls.
    """
    try:
        version = _decode_config(call.stdin).cniversion or OLDEST_VERSION
    except CniError:
        return NEWEST_VERSION
    return version if version in VERSIONS else NEWEST_VERSION


def _decode_command(environment: Mapping[str, str]) -> Command:
    name = environment.get("CNI_COMMAND", "")
    try:
        return Command(name)
    except ValueError:
        raise CniError(ErrorCode.INVALID_ENVIRONMENT, f"CNI_COMMAND is unknown: {name!r}") from None


def _decode_config(stdin: bytes) -> _Config:
    return _convert(_lower_keys(_json(stdin), 0), _Config)


def _json(stdin: bytes) -> Any:
    try:
        return msgspec.json.decode(user_text.decode_unicode(stdin, what="it"))
    except (msgspec.MsgspecError, UserError, RecursionError) as error:
        raise CniError(ErrorCode.DECODING_FAILURE, _UNREADABLE, str(error)) from error


def _convert(value: object, kind: type[T]) -> T:
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        raise CniError(ErrorCode.DECODING_FAILURE, _UNREADABLE, str(error)) from error


def _lower_keys(value: object, depth: int) -> object:
    if depth > CONFIG_DEPTH_MAX:
        raise CniError(ErrorCode.DECODING_FAILURE, f"the configuration is nested deeper than {CONFIG_DEPTH_MAX} levels")
    if isinstance(value, dict):
        return {str(key).lower(): _lower_keys(inner, depth + 1) for key, inner in value.items()}
    if isinstance(value, list):
        return [_lower_keys(inner, depth + 1) for inner in value]
    return value


def _check_version(command: Command, version: str) -> None:
    since = VERSIONS.index(_MIN_VERSIONS.get(command, OLDEST_VERSION))
    if version not in VERSIONS[since:]:
        raise CniError(
            ErrorCode.INCOMPATIBLE_VERSION,
            "incompatible CNI version",
            f'the configuration has version "{version}"; {command} needs one of {", ".join(VERSIONS[since:])}',
        )


def _check_environment(command: Command, environment: Mapping[str, str]) -> None:
    errors = {
        name: reason
        for name in _REQUIRED_VARIABLES.get(command, ())
        if (reason := _variable_error(name, environment.get(name, "")))
    }
    if errors:
        raise CniError(
            ErrorCode.INVALID_ENVIRONMENT,
            "missing or invalid variables: " + ", ".join(errors),
            "; ".join(f"{name} {reason}" for name, reason in errors.items()),
        )


def _variable_error(name: str, value: str) -> str:
    if not value:
        return "is not set"
    if name == "CNI_CONTAINERID" and not _is_identifier(value):
        return "is too long, or has characters other than letters, digits, '_', '.' and '-'"
    if name == "CNI_IFNAME" and not _is_interface_name(value):
        return f"is not an interface name: at most {INTERFACE_NAME_CHARACTERS_MAX} bytes without '/', ':' and spaces"
    return ""


def _is_identifier(text: str) -> bool:
    return len(text) <= IDENTIFIER_CHARACTERS_MAX and _IDENTIFIER.fullmatch(text) is not None


def _is_interface_name(text: str) -> bool:
    short = len(text.encode()) <= INTERFACE_NAME_CHARACTERS_MAX
    return short and text not in ("", ".", "..") and not _NOT_IN_INTERFACE_NAME.search(text)


def _addresses_of(previous_result: object) -> tuple[PreviousAddress, ...] | None:
    """Return the addresses in a `prevResult`, each with the container interface that has it."""
    if previous_result is None:
        return None
    previous = _convert(previous_result, _Previous)
    names = {index: interface.name for index, interface in enumerate(previous.interfaces or []) if interface.sandbox}
    try:
        return tuple(
            PreviousAddress("" if ip.interface is None else names.get(ip.interface, ""), decode_ip(ip.address))
            for ip in previous.ips or []
        )
    except ValueError as error:
        raise CniError(ErrorCode.INVALID_CONFIG, "prevResult holds an invalid address", str(error)) from error
