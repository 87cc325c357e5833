"""The results that `weavemesh compose` prints as JSON."""

from typing import Any

from msgspec import Struct


class ComposeWarning(Struct, frozen=True, kw_only=True):
    """One cause of trouble for a Compose project in the mesh, with all its cases."""

    code: str
    """The cause, such as `data-left`. Programs should match on it, never on the wording."""
    sentence: str
    """The line that the command prints, in which long lists are abridged."""
    services: list[str]
    """All affected services. Empty if the cause concerns the whole project."""
    details: list[str]
    """A sentence for each case, with nothing abridged."""


class PreparedProject(Struct, frozen=True, kw_only=True):
    """A Compose project whose override file has been written."""

    file: str
    """The path of the override file."""
    project: str
    services: list[str]
    """The services that run on this host."""
    variable: str | None
    """The `COMPOSE_FILE=…` line to add to `.env`, or None if Compose already reads the override."""
    elsewhere: list[str]
    """The services that are expected on other hosts."""
    disabled: list[str]
    """The services that Compose does not start, because their profiles are off or they have no replicas."""
    warnings: list[ComposeWarning]
    """The warnings, the gravest first."""


class ProjectPolicies(Struct, frozen=True, kw_only=True):
    """The policies for the networks of a Compose project, as a mesh file."""

    policies: dict[str, Any]
    """The policies in their short form, by name."""
