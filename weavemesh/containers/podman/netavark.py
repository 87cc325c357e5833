"""Translates between the plugin API of netavark, which is Podman's network backend, and CNI. This module does no I/O.

The executable has already turned `setup` into ADD and `teardown` into DEL. Both get the same input.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.containers.cni import request
from weavemesh.containers.cni.frame import Call
from weavemesh.containers.cni.request import Command, Request
from weavemesh.containers.cni.result import CniError, ErrorCode, InterfaceResult
from weavemesh.containers.pods.model import PROTOCOLS, gateway_of
from weavemesh.mesh.directory.model import PublishedPort

_CNI_VERSION: Final = "0.4.0"
"""The version of the translated call."""
_PORT_MAX: Final = 65535
_PUBLISHED_MAX: Final = 400_000
"""Maximum number of ports that a container publishes, which allows all ports of all protocols in both families.

Each port of a range becomes an element of an nftables map.
"""


class _Ports(Struct):
    host_ip: str
    host_port: int
    container_port: int
    protocol: str
    """One protocol, or several with commas."""
    range: int


class _Network(Struct):
    name: str
    internal: bool = False


class _Options(Struct):
    interface_name: str
    static_ips: list[str] | None = None
    static_mac: str | None = None


class _Input(Struct):
    container_id: str
    container_name: str
    network: _Network
    network_options: _Options
    port_mappings: list[_Ports] | None = None


def decode(call: Call) -> Request:
    """Decode and validate a call. Raises CniError if it is invalid."""
    try:
        given = msgspec.json.decode(call.stdin, type=_Input)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise CniError(ErrorCode.DECODING_FAILURE, "netavark's input cannot be decoded", str(error)) from error
    options = given.network_options
    environment = {
        **call.environment,
        "CNI_IFNAME": options.interface_name,
        "CNI_ARGS": f"K8S_POD_NAME={given.container_name}",
        request.ENGINE_VARIABLE: "podman",
    }
    config = {
        "cniVersion": _CNI_VERSION,
        "name": given.network.name,
        "runtimeConfig": {"ips": options.static_ips, "mac": options.static_mac},
    }
    decoded = request.decode(replace(call, environment=environment, stdin=msgspec.json.encode(config)))
    if decoded.command is not Command.ADD:
        return decoded
    if given.network.internal:
        raise CniError(
            ErrorCode.INVALID_CONFIG,
            "Podman's network is internal, but its containers would reach the internet",
            "create it without --internal, and restrict the containers with a network policy",
        )
    published = tuple(port for ports in given.port_mappings or () for port in _published(ports))
    if sum(ports.count for ports in published) > _PUBLISHED_MAX:
        raise _unpublishable(f"a container can publish at most {_PUBLISHED_MAX:,} ports, so narrow its ranges")
    return replace(decoded, ports=published)


def _published(ports: _Ports) -> Iterator[PublishedPort]:
    """Without an address, `podman ps` shows 0.0.0.0, so the ports are for IPv4 only."""
    try:
        address = ip_address(ports.host_ip or "0.0.0.0")
    except ValueError as error:
        raise _unpublishable(f"{ports.host_ip!r} is not an IP address") from error
    count = max(1, ports.range)
    if not all(0 < first <= _PORT_MAX + 1 - count for first in (ports.host_port, ports.container_port)):
        raise _unpublishable(f"ports must be between 1 and {_PORT_MAX}")
    for protocol in ports.protocol.split(","):
        if protocol not in PROTOCOLS:
            raise _unpublishable(f"the protocol {protocol!r} is not tcp, udp or sctp")
        yield PublishedPort(protocol, str(address), ports.host_port, ports.container_port, count)


def _unpublishable(reason: str) -> CniError:
    return CniError(
        ErrorCode.INVALID_CONFIG, f"the container's ports cannot be published: {reason}", "correct --publish"
    )


def encode_status(attached: InterfaceResult) -> bytes:
    """Encode the result of `setup`."""
    subnets = [
        {"ipnet": f"{address}/{address.max_prefixlen}", "gateway": str(gateway_of(address.version))}
        for address in attached.pod.address.all()
    ]
    return msgspec.json.encode(
        {
            "dns_server_ips": attached.dns.nameservers or [],
            "dns_search_domains": attached.dns.search or [],
            "interfaces": {attached.ifname: {"mac_address": attached.pod.mac, "subnets": subnets}},
        }
    )


def encode_error(error: CniError) -> bytes:
    return msgspec.json.encode({"error": "; ".join(filter(None, (error.msg, error.details)))})
