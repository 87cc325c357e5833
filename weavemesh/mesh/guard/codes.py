"""Problem codes of the guard."""

from weavemesh.base.problem import Code

UNPROTECTED_BOOT = "the guard did not protect this boot, so packets could leave unencrypted until the agent started"

BOOT_GUARD_FAILED = Code(
    name="boot-guard-failed",
    severity="open",
    meaning="Between the last boot and the agent's start, packets for the mesh and routed networks could leave this "
    "host unencrypted. They are protected now. Or the same will happen at the next boot.",
    cause="`weavemesh-guard.service` failed, is masked or missing, did not run, or runs another program than the "
    "guard's loader. Or a firewall script has flushed its table. See `journalctl -b -u weavemesh-guard`. If pip has "
    "built weavemesh without a C compiler, there is no such unit until you install weavemesh again with one. On a "
    "Kubernetes node, the unit is `weavemesh-node-guard.service`, which the agent's pod may have failed to install.",
    remedy="Fix the cause, and run `systemctl restart weavemesh-guard`. The agent has already replaced a lost file, "
    "and `weavemesh up --enable` installs a missing unit. On a host that runs only containers, install this "
    "release's weavemesh-command.sh and run `weavemesh up` instead. On a node that cannot have the unit, "
    "[leave the boot guard out](kubernetes.md#the-boot-guard).",
)
