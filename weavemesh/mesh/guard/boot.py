"""Installs the stored guard before the network starts. `weavemesh-guard.service` runs this module."""

import asyncio
import os
import sys
from pathlib import Path

from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import EPOCH_FILE
from weavemesh.config.folders import kept_state_dir
from weavemesh.config.options import DEFAULT_RUN_DIR
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.guard import saved, table


def install() -> None:
    """Install the guard unless an agent has. Raises UserError if a member of a mesh would boot without it."""
    run_dir = Path(os.environ.get("WEAVEMESH_RUN_DIR") or DEFAULT_RUN_DIR)
    state_dir = Path(os.environ.get("WEAVEMESH_STATE_DIR") or kept_state_dir(run_dir))
    is_boot = not run_dir.exists()
    if (stored := saved.read(state_dir, state_dir=state_dir)) is None:
        # The unit also starts in an upgrade, when no stored guard is expected.
        if (state_dir / EPOCH_FILE).exists() and is_boot:
            raise UserError(f"{state_dir / saved.FILE} is missing, damaged or outdated", remedy="start the agent")
    # A ruleset that was saved to nftables.conf brings an outdated table.
    elif is_boot or table.NAME not in ruleset.tables():
        asyncio.run(ruleset.apply(stored.destinations.table(at_boot=True)))


if __name__ == "__main__":
    try:
        install()
    except UserError as error:
        sys.exit(f"weavemesh: {error}")
