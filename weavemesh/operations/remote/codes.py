"""Problem codes for `--on` and the kubectl plugin."""

from weavemesh.base.problem import Code

NO_ACCESS = Code(
    name="no-access",
    severity="fault",
    meaning="`--on` or `kubectl weavemesh` got no answer from a host. This says nothing about the mesh itself.",
    cause="`ssh HOST weavemesh version` must work without prompting, as root or through `sudo -n`. kubectl needs "
    "permission to list and exec into the agents' pods.",
    remedy="Set the host's user, key and address in `~/.ssh/config`, or request the plugin's role. Upgrade hosts that "
    "lack the `stdio` command.",
)
