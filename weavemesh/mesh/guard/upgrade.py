"""Converts the guard that 0.5.0 has stored into the file that `loader.c` reads.

The installers run this module, because the host may reboot before an agent of this release has started.
"""

import os
import sys

from weavemesh.base.errors import UserError
from weavemesh.config import options_file
from weavemesh.config.folders import directories_of_service
from weavemesh.mesh.guard import saved


def convert() -> None:
    """Write the file, unless the host has no usable guard. Raises UserError if that fails."""
    state_dir, _ = directories_of_service(os.environ | options_file.variables())
    if (stored := saved.read(state_dir, state_dir=state_dir)) is not None:
        saved.write_boot_file(stored, state_dir=state_dir)


if __name__ == "__main__":
    try:
        convert()
    except UserError as error:
        sys.exit(f"weavemesh: {error}")
