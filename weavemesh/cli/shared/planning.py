"""Gathers the sources from which a start of the agent would take its options, with or without the service."""

import os
from pathlib import Path

from msgspec.structs import replace

from weavemesh.agent.systemd_service import Service
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.parameters import service_arguments
from weavemesh.config import stored
from weavemesh.config.resolution import Sources
from weavemesh.config.start_checks import MeshRanges, PlannedStart


def next_start(sources: Sources, service: Service | None, *, state_dir: Path, run_dir: Path) -> PlannedStart:
    """Return the start that a boot or a plain `weavemesh up` would make with these stored sources."""
    if service is None:
        return PlannedStart(replace(sources, variables=dict(os.environ)), state_dir=state_dir, run_dir=run_dir)
    command, environment = service_arguments(service.unit.command), service.environment_with(sources.file)
    sources = sources.of_service(command=command, environment=environment)
    return PlannedStart(sources, state_dir=state_dir, run_dir=run_dir, sandbox=service.sandbox)


def next_start_warnings(service: Service | None, *, state_dir: Path, run_dir: Path) -> list[str]:
    """Return a warning for all that would stop the next start."""
    try:
        errors = service.obstacles() if service else []
        start = next_start(stored.read(state_dir), service, state_dir=state_dir, run_dir=run_dir)
        errors += (obstacle.error for obstacle in start.obstacles(MeshRanges.stored(state_dir)))
    except UserError as error:
        errors = [error]
    return [f"warning: the next start would fail: {error}" for error in errors]
