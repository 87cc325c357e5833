"""Sets up Podman's network once, outside the agent's sandbox.

While 0.7.0 is adjacent, the systemd unit runs this module, because pip keeps the unit in an upgrade and in a downgrade.
"""

import sys

from weavemesh.base.errors import UserError
from weavemesh.containers.podman import installation

if __name__ == "__main__":
    try:
        installation.set_up()
    except UserError as error:
        sys.exit(str(installation.problem_of(error)))
