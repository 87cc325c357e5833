"""Enforces the isolation of a Compose project's networks across hosts, using labels and policies.

The override file gives each service a label for each of its networks, and each network gets a policy that selects its
label. The policies therefore stay valid when services are added or removed. A network without a policy allows no
traffic. This module does no I/O.
"""

import hashlib
import re
from typing import Final

from weavemesh.base.host_port import DNS_PORT
from weavemesh.containers.compose.project import Project, Service
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.mesh.directory.model import PROJECT_LABEL
from weavemesh.policy.formats.read import POLICY_NAME

_INTERNAL: Final = "weavemesh.io/internal"
_SELECTABLE: Final = re.compile(r"[\w./-]+")


def network_labels(project: Project, service: Service) -> dict[str, str]:
    """Return the labels by which the policies select a service."""
    keys = [*(_label(project, key) for key in service.networks), *[_INTERNAL] * project.is_internal(service)]
    return dict.fromkeys(keys, "true")


def policies(project: Project) -> dict[str, dict[str, object]]:
    """Return the policies that isolate a Compose project's networks, as a map from policy name to policy.

    The policies use the mesh file's `for`/`in`/`out` syntax. The first one closes the project.
    """
    own, services = f"{PROJECT_LABEL}={project.name}", project.in_mesh().values()
    looks_shared = project.name.startswith("network-")
    closing = _name(project.name, selector=own, is_ambiguous=looks_shared)
    written: dict[str, dict[str, object]] = {closing: {"for": own, "in": "none"}}
    for key in sorted({key for service in services for key in service.networks}):
        network, members = project.networks[key], _label(project, key)
        if project.is_shared(key):
            # All projects that use a shared network generate the same policy for it.
            name, is_ambiguous = f"network-{network.name}", network.name.endswith(".internal")
        else:
            name, members = f"{project.name}.{key}", f"{own},{members}"
            is_ambiguous = looks_shared or any(key == f"{other}.internal" for other in project.networks)
        name = _name(name, selector=members, is_ambiguous=is_ambiguous)
        written[name] = {"for": members, "in": "any" if network.is_mesh else [{"from": members}]}
        if any(key in service.networks and project.is_internal(service) for service in services):
            resolver = {"to": str(GATEWAY_IPV4), "ports": [f"udp/{DNS_PORT}", f"tcp/{DNS_PORT}"]}
            confined = f"{members},{_INTERNAL}"
            written[_name(f"{name}.internal", selector=confined)] = {
                "for": confined,
                "out": [{"to": members}, resolver],
            }
    return written


def _name(text: str, *, selector: str, is_ambiguous: bool = False) -> str:
    """Return `text` as the name of a policy. It gets a hash if it is invalid, or if another policy could have it."""
    is_valid = _SELECTABLE.fullmatch(text) and POLICY_NAME.fullmatch(text.rpartition("/")[2])
    return text if is_valid and not is_ambiguous else _hashed(text, identity=selector)


def _label(project: Project, key: str) -> str:
    kind, name = ("shared-network", project.networks[key].name) if project.is_shared(key) else ("network", key)
    return f"weavemesh.io/{kind}.{name if _SELECTABLE.fullmatch(name) else _hashed(name, identity=name)}"


def _hashed(text: str, *, identity: str) -> str:
    return f"{re.sub(r'[^a-z0-9.]', '-', text.lower())[:200]}-{hashlib.sha256(identity.encode()).hexdigest()[:8]}"
