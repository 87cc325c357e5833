"""Problem codes for the containers that CNI and netavark connect."""

from weavemesh.base.problem import Code

LABELS_UNKNOWN = Code(
    name="container-labels-unknown",
    severity="fault",
    meaning="Podman or nerdctl has not reported a container's labels, so it gets nothing that a policy could deny.",
    cause="weavemesh's plugin runs `podman container inspect` after the container's start. That has failed, the plugin "
    "is from an older release, or the agent was stopped at that time.",
    remedy="Restart the container. If the engine uses CNI, first run `weavemesh cni install` again.",
    grace_s=20.0,
)
