"""Problem codes for the cluster secret and this host's keys."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

SECRET_UNUSABLE = Code(
    name="secret-unusable",
    # A secret that was meant to be replaced still admits hosts.
    severity="open",
    meaning="The cluster secret is missing, damaged or weak. The agent does not start; a running agent keeps its "
    "previous secret.",
    cause="`weavemesh secret fingerprint` runs the same checks.",
    remedy="Copy the file from another host. Only for a new mesh, run `weavemesh secret --write --force`.",
    node_remedy="correct the Secret `weavemesh`, which needs the secret of the mesh, or 32 random bytes in base64 for "
    "a new mesh; to keep a weak secret, set WEAVEMESH_FORCE_WEAK_SECRET=yes in the DaemonSet",
)
KEY_DAMAGED = Code(
    name="key-damaged",
    severity="fault",
    meaning="A host key and its copy are damaged, so the agent cannot start with the same identity.",
    cause="Check `dmesg` for disk errors.",
    remedy="Restore the file from a backup. Or run `weavemesh reset` and then `weavemesh up HOST`, and remove the old "
    "identity with `weavemesh rmpeer NAME`.",
    node_remedy=f"restore that file on the node from a backup; or {node.RESET}, and then its other pods",
)
ROTATION_POSTPONED = Code(
    name="rotation-postponed",
    severity="fault",
    meaning="The WireGuard key was not rotated, because a stopped or unreachable agent would miss the new key and lose "
    "its working tunnel. `--rotate-key-every` waits at most one day.",
    cause="Run `weavemesh status` on that host.",
    remedy="Start the agent there. If the key must change now, run `weavemesh rotate-key --force`.",
)
