"""Problem codes of the guard."""

from weavemesh.base.problem import Code

BOOT_GUARD_FAILED = Code(
    name="boot-guard-failed",
    meaning="Between the last boot and the agent's start, this host's packets for the mesh and for routed networks "
    "could leave unencrypted. They are protected now.",
    cause="`journalctl -b -u weavemesh-guard` has the error.",
    remedy="Fix the cause, and run `systemctl restart weavemesh-guard`. The agent has already replaced a lost file.",
)
