"""Problem codes for Podman."""

from weavemesh.base.problem import Code

PODMAN_NETWORK_FAILED = Code(
    name="podman-network-failed",
    severity="fault",
    meaning="The agent cannot set up Podman's network `weavemesh` or its plugin, so containers cannot start in it.",
    cause="The name is taken, or /etc/containers/networks or /usr/local/libexec/netavark is read-only.",
    remedy="Follow the remedy in the message. The agent retries every 2 s.",
)
PODMAN_NOT_FOLLOWED = Code(
    name="podman-not-followed",
    severity="open",
    meaning="The agent cannot list Podman's containers. Their names are outdated, and policies do not see the labels "
    "of a container that joins a running pod.",
    cause="Try `podman ps --all`. The systemd service asks through `weavemesh-podman.socket`, which it creates at its "
    "start.",
    remedy="Repair Podman, or restart the service. Only the Debian package updates the unit, so after another upgrade, "
    "delete /etc/systemd/system/weavemesh.service, and run `systemctl daemon-reload` and `weavemesh up --enable`.",
    grace_s=10.0,
)
