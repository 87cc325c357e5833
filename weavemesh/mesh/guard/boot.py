"""Installs the stored guard for the `weavemesh-guard.service` of 0.5.0, which an upgrade with pip leaves in place.

The unit of this release runs `loader.c` instead.
"""

import asyncio
import os
import sys
from pathlib import Path

from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.config.folders import directories_of_service
from weavemesh.linux import claims
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.guard import saved


def install(*, state_dir: Path, run_dir: Path) -> None:
    """Install the guard unless an agent has. Raises UserError if a member of a mesh would boot without it."""
    is_boot = not run_dir.exists()
    stored = saved.read(state_dir, state_dir=state_dir)
    # The unit also starts in an upgrade, when no stored guard is expected.
    if stored is None and is_boot and state_files.EPOCH.path(state_dir).exists():
        path = state_files.GUARD.path(state_dir)
        raise UserError(f"{path} is missing, damaged or outdated", remedy="start the agent")
    # A ruleset that was saved to nftables.conf brings an outdated table.
    if stored is not None and (is_boot or claims.GUARD.name not in ruleset.tables()):
        asyncio.run(ruleset.apply(stored.destinations.table(at_boot=True)))


if __name__ == "__main__":
    try:
        state_dir, run_dir = directories_of_service(os.environ)
        install(state_dir=state_dir, run_dir=run_dir)
    except UserError as error:
        sys.exit(f"weavemesh: {error}")
