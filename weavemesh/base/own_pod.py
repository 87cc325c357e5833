"""Whether this process runs in a pod of the DaemonSet. There, Kubernetes starts and stops the agent."""

import os
from typing import Final

NODE_VARIABLE: Final = "WEAVEMESH_NODE_NAME"


def is_in_pod() -> bool:
    return NODE_VARIABLE in os.environ
