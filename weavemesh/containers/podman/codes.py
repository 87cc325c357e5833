"""Problem codes for Podman."""

from weavemesh.base.problem import Code

PODMAN_NETWORK_FAILED = Code(
    name="podman-network-failed",
    severity="fault",
    meaning="The agent cannot set up Podman's network `weavemesh` or its plugin, so containers cannot start in it.",
    cause="The name is taken, or the agent may not write to /etc/containers/networks or /usr/local/libexec/netavark.",
    remedy="Follow the remedy in the message. The agent retries every 2 s.",
)
