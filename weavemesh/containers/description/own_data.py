"""Finds Compose services that keep data on their host, and also run on another one. This module does no I/O."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.containers.description.facts import Facts
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICE_LABEL
from weavemesh.mesh.directory.service import Directory

REPLICATED_LABEL: Final = "weavemesh.io/replicated"
"""Label that marks a service whose replicas are meant to have separate data."""
CONFIGURATION_ENDINGS: Final = "cfg|cnf|conf|env|ini|sh|template|toml|xml|ya?ml"
CERTIFICATE_ENDINGS: Final = "cer|cert|crt|csr|jks|key|p12|pem|pfx|pub"
_ONE_OFF_LABEL: Final = "com.docker.compose.oneoff"
_NO_DATA: Final = re.compile(
    r"/|/etc(/(localtime|timezone|hosts|passwd|group|machine-id|ssl/certs))?"
    r"|/(dev(?!/shm)|proc|sys|lib/modules|usr/share/zoneinfo|var/lib/docker|(var/)?run/(dbus|udev|docker\.sock))(/.*)?"
    rf"|.*(\.({CONFIGURATION_ENDINGS}|{CERTIFICATE_ENDINGS}|sql)|/Caddyfile)"
)
_TRANSIENT: Final = re.compile(r"(/var)?/run(/[^/]+)?|.*\.sock(et)?")


def is_shareable(source: str) -> bool:
    """Return False for the host's own files, configuration and certificates, which often lack `:ro`."""
    return not (source.startswith("/") and _NO_DATA.fullmatch(source))


def holds_data(source: str) -> bool:
    """Return whether a writable volume, or a writable path of the host, probably holds lasting data."""
    return is_shareable(source) and not _TRANSIENT.fullmatch(source)


def single_service(labels: Mapping[str, str]) -> tuple[str, str] | None:
    """Return a container's project and service, or None if it has none, is replicated, or comes from `compose run`."""
    if SERVICE_LABEL not in labels or labels.get(_ONE_OFF_LABEL) == "True" or is_replicated(labels):
        return None
    return labels.get(PROJECT_LABEL, ""), labels[SERVICE_LABEL]


def is_replicated(labels: Mapping[str, str]) -> bool:
    return labels.get(REPLICATED_LABEL, "false").lower() != "false"


def _runs_twice(service: str, hosts: Iterable[str], *, remedy: str) -> str:
    """Return the note for a service with data that also runs on `hosts`."""
    return (
        f"{service} also runs on {abridged(sorted(hosts), at_most=3)}, and each host has its own data; {remedy}, "
        f"or label it {REPLICATED_LABEL}=true if that is intended"
    )


def notes(containers: Iterable[Facts], directory: Directory) -> Iterator[str]:
    """Yield a note for each local service with data that runs in the mesh on another host."""
    services = {
        key: bool(container.idents)
        for container in containers
        if container.state != "stopped"
        and (key := single_service(container.labels))
        and any(map(holds_data, container.written))
    }
    for (project, service), is_in_mesh in sorted(services.items()):
        hosts = [
            directory.nickname(peer)
            for peer in directory.lookup.hosts_of_service(service, project=project) - {directory.own_name}
            if any(single_service(entry.labels) == (project, service) for entry in directory.published(peer))
        ]
        remedy = "stop one of them"
        if not is_in_mesh:
            remedy = "this one is outside the mesh, so remove it"
        if hosts:
            yield _runs_twice(f"{service} of the Compose project {project}", hosts, remedy=remedy)
