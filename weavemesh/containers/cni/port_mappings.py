"""Decodes the capability `portMappings`, in which a runtime sends a pod's host ports. This module does no I/O."""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from weavemesh.containers.cni.result import CniError, ErrorCode
from weavemesh.containers.description.facts import port_ranges
from weavemesh.containers.pods.model import PROTOCOLS
from weavemesh.mesh.directory.model import PublishedPort

_Port = Annotated[int, Meta(ge=1, le=65535)]


class _Mapping(Struct):
    hostport: _Port
    containerport: _Port
    protocol: str = ""
    hostip: str = ""


def decode_port_mappings(runtime_config: object) -> tuple[PublishedPort, ...]:
    """Decode the ports in `runtimeConfig`, whose keys are in lower case. Raises CniError if one is invalid."""
    listed = runtime_config.get("portmappings") if isinstance(runtime_config, dict) else None
    try:
        return port_ranges(
            published
            for mapping in msgspec.convert(listed or [], list[_Mapping])
            for published in host_port(
                mapping.protocol, address=mapping.hostip, number=mapping.hostport, to=mapping.containerport
            )
        )
    except (msgspec.ValidationError, ValueError) as error:
        raise CniError(ErrorCode.INVALID_CONFIG, "a host port is invalid", str(error)) from error


def host_port(protocol: str, *, address: str, number: int, to: int) -> Iterator[PublishedPort]:
    """Yield a host port as `portmap` publishes it: in both address families, unless it has an address.

    Raises ValueError if the protocol or the address is invalid.
    """
    protocol = protocol.lower() or "tcp"
    if protocol not in PROTOCOLS:
        raise ValueError(f"the protocol {protocol!r} is not tcp, udp or sctp")
    for host_address in [str(ip_address(address))] if address else ["0.0.0.0", "::"]:
        yield PublishedPort(protocol, host_address, number, to, passes_firewall=True)
