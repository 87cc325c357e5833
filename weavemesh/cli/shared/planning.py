"""Gathers the sources from which a start of the agent would take its options, with or without the service."""

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from weavemesh.agent.systemd_service import Service
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.parameters import service_arguments
from weavemesh.config import emptied_file
from weavemesh.config.resolution import Sources
from weavemesh.config.start_checks import MeshRanges, PlannedStart
from weavemesh.config.stored_sources import stored_sources


def with_service(sources: Sources, service: Service | None) -> Sources:
    """Add the command line and the variables of the service's unit."""
    if service is None:
        return sources
    return replace(
        sources,
        service_command=service_arguments(service.unit.command),
        service_environment=service.environment_with(sources.file),
    )


def next_start(
    service: Service | None, *, state_dir: Path, run_dir: Path, file: Mapping[str, str] | None = None
) -> PlannedStart:
    """Return the start that a boot or a plain `weavemesh up` would make. Raises UserError if a file is damaged.

    If `file` is given, the options file is assumed to apply, and to hold these variables.
    """
    sources = stored_sources(state_dir=state_dir, run_dir=run_dir)
    if file is not None:
        sources = replace(sources, file=file, uses_file=True)
    if service is None:
        return PlannedStart(replace(sources, environment=dict(os.environ)), state_dir=state_dir, run_dir=run_dir)
    return PlannedStart(with_service(sources, service), state_dir=state_dir, run_dir=run_dir, sandbox=service.sandbox)


def next_start_warnings(service: Service | None, *, state_dir: Path, run_dir: Path) -> list[str]:
    """Return a warning for all that would stop the next start, and for an emptied options file."""
    try:
        errors = service.obstacles() if service else []
        start = next_start(service, state_dir=state_dir, run_dir=run_dir)
        errors += (obstacle.error for obstacle in start.obstacles(MeshRanges.stored(state_dir)))
    except UserError as error:
        errors = [error]
    warnings = [f"warning: the next start would fail: {error}" for error in errors]
    if emptied := emptied_file.problem(state_dir):
        warnings.append(f"warning: {emptied}")
    return warnings
