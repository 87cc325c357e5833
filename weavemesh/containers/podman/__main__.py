"""Sets up Podman's network, wherever Podman keeps it. The systemd service runs this outside the agent's sandbox."""

import sys

from weavemesh.base.errors import UserError
from weavemesh.containers.podman import installation

if __name__ == "__main__":
    try:
        installation.set_up()
    except UserError as error:
        sys.exit(str(installation.problem_of(error)))
