"""Gathers the sources from which a start of the agent would take its options, with or without the service."""

import os
from collections.abc import Mapping
from pathlib import Path

from weavemesh.agent.systemd_service import Service
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.parameters import service_arguments
from weavemesh.config import emptied_file
from weavemesh.config.options import Options
from weavemesh.config.resolution import ServiceUnit, Sources, sources_of_start
from weavemesh.config.start_checks import MeshRanges, PlannedStart
from weavemesh.config.stored_sources import stored_sources


def planned_start(
    stored: Sources,
    service: Service | None,
    *,
    given: Options,
    environment: Mapping[str, str],
    state_dir: Path,
    run_dir: Path,
) -> PlannedStart:
    """Return the start that a command with the `given` options brings about, through `service` if there is one."""
    unit = None
    sandbox = None
    if service is not None:
        command = service_arguments(service.unit.command)
        unit = ServiceUnit(command=command, environment=service.environment_with(stored.file))
        sandbox = service.sandbox
    sources = sources_of_start(stored, given=given, environment=dict(environment), unit=unit)
    return PlannedStart(sources, state_dir=state_dir, run_dir=run_dir, sandbox=sandbox)


def next_start(stored: Sources, service: Service | None, *, state_dir: Path, run_dir: Path) -> PlannedStart:
    """Return the start that a boot or a plain `weavemesh up` would make."""
    return planned_start(stored, service, given=Options(), environment=os.environ, state_dir=state_dir, run_dir=run_dir)


def next_start_warnings(service: Service | None, *, state_dir: Path, run_dir: Path) -> list[str]:
    """Return a warning for all that would stop the next start, and for an emptied options file."""
    try:
        errors = service.obstacles() if service else []
        stored = stored_sources(state_dir=state_dir, run_dir=run_dir)
        start = next_start(stored, service, state_dir=state_dir, run_dir=run_dir)
        errors += (obstacle.error for obstacle in start.obstacles(MeshRanges.stored(state_dir)))
    except UserError as error:
        errors = [error]
    warnings = [f"warning: the next start would fail: {error}" for error in errors]
    if emptied := emptied_file.problem(state_dir):
        warnings.append(f"warning: {emptied}")
    return warnings
