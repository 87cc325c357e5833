"""Reads from a pod's environment where the Kubernetes API server is."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final

from weavemesh.base.types import IPAddress

HOST_VARIABLE: Final = "KUBERNETES_SERVICE_HOST"
"""The name or address to which the agent connects. The kubelet sets it to that of the Service `kubernetes`, unless the
manifest overrides it.
"""
_PORT_VARIABLE: Final = "KUBERNETES_SERVICE_PORT"
_SERVICE_VARIABLE: Final = "KUBERNETES_PORT_443_TCP_ADDR"
"""The kubelet also puts the Service's address here, where our manifests never override it."""


def service_address(environment: Mapping[str, str]) -> IPAddress | None:
    """Return the ClusterIP of the Service `kubernetes`, at which pods reach the API server, or None if unknown."""
    try:
        return ip_address(environment.get(_SERVICE_VARIABLE, ""))
    except ValueError:
        return None


def configured_host(environment: Mapping[str, str]) -> str | None:
    """Return the name or address that the agent uses instead of the Service `kubernetes`, or None if there is none."""
    host = environment.get(HOST_VARIABLE)
    return host if host and host != str(service_address(environment)) else None


def configured_port(environment: Mapping[str, str]) -> int:
    """Return the port to which the agent connects, or 0 if there is no valid one."""
    text = environment.get(_PORT_VARIABLE, "")
    return int(text) if text.isdecimal() and int(text) < 2**16 else 0
