"""The results that `weavemesh compose` prints as JSON."""

from typing import Any

from msgspec import Struct


class PreparedProject(Struct, frozen=True, kw_only=True):
    """A Compose project whose override file has been written."""

    file: str
    """The path of the override file."""
    project: str
    services: list[str]
    """The services that run on this host."""
    variable: str | None
    """The `COMPOSE_FILE=…` line to add to `.env`, or None if Compose already reads the override."""


class ProjectPolicies(Struct, frozen=True, kw_only=True):
    """The policies for the networks of a Compose project, as a mesh file."""

    policies: dict[str, Any]
    """The policies in their short form, by name."""
