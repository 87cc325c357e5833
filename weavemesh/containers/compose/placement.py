"""Divides a project's services into those of this host, those of others, and those that Compose does not start."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from weavemesh.containers.compose.project import Project, Service


class Placement(NamedTuple):
    """Where the services of a project run."""

    project: Project
    named: Collection[str]
    """The services that the user has named for this host. Empty if it gets all."""
    other_hosts: Mapping[str, Collection[str]] = {}
    """The other hosts that run each service now."""

    @property
    def assigned(self) -> list[str]:
        """The services of this host, including those that Compose does not start by default."""
        return list(self.named or self.project.services)

    @property
    def here(self) -> dict[str, Service]:
        """The services that `docker compose up` starts on this host."""
        return {name: self.project.services[name] for name in self.assigned if self.project.is_enabled(name)}

    @property
    def unassigned(self) -> dict[str, Service]:
        """The services that the override disables on this host."""
        assigned = set(self.assigned)
        return {name: service for name, service in self.project.services.items() if name not in assigned}

    @property
    def away(self) -> dict[str, Service]:
        """The services that are expected on other hosts. Such a host may enable a profile that is off here."""
        return {
            name: service
            for name, service in self.unassigned.items()
            if self.project.is_enabled(name) or name in self.other_hosts
        }
