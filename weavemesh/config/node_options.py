"""Declares the options that the agent of a Kubernetes node refuses or ignores. This module does no I/O.

The Helm chart's checks are generated from these tables by `deploy/kubernetes/values_schema.py`.
"""

from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.config.options import Options, variable

REFUSED: Final = {"ephemeral": "a node cannot be ephemeral, because it is removed when its Node object is deleted"}
"""The switches that must be off on a node, each with the reason."""
IGNORED: Final = {"initial_peers": "the nodes elect the one that creates the mesh"}
"""The options that have no effect on a node, each with the reason. Released agents start with them, so they must be
accepted.
"""


def refuse_on_node(options: Options) -> None:
    """Raise UserError if a node cannot take one of these options."""
    for name, reason in REFUSED.items():
        if getattr(options, name):
            raise UserError(reason, remedy=f"remove {variable(name)} from the DaemonSet", exit_status=2)
