"""Problem codes that are not specific to one package."""

from weavemesh.base.problem import Code

WRONG_USAGE = Code(
    name="wrong-usage",
    severity="fault",
    meaning="An option or argument is invalid. Nothing was changed.",
    cause="The message names it.",
    remedy="Correct it; see `weavemesh help COMMAND`.",
)
REFUSED = Code(
    name="refused",
    severity="fault",
    meaning="A command or the agent could not complete a request.",
    cause="`weavemesh status` shows any other problems.",
    remedy="Follow the remedy in the message.",
)
INTERNAL_ERROR = Code(
    name="internal-error",
    severity="fault",
    meaning="An unexpected exception in the last minute aborted one link, request or event. The agent keeps running.",
    cause="The agent logs the traceback under `event=internal-error`.",
    remedy="File a bug with the traceback or the output of `weavemesh report`.",
)
NEWER_STATE = Code(
    name="newer-state",
    severity="fault",
    meaning="A newer release wrote a file that this one cannot read. The file is left untouched.",
    cause="`weavemesh version` shows the installed release.",
    remedy="Install that release or a later one.",
)
MISSING_PACKAGE = Code(
    name="missing-package",
    severity="fault",
    meaning="An option or command needs a Python package that is not installed.",
    cause="The message names the package and what needs it.",
    remedy="Run the `pip install` command shown in the message.",
    node_remedy="use the unchanged image of a release, which has all packages",
)
DISK_FULL = Code(
    name="disk-full",
    severity="fault",
    meaning="The state directory's disk is full. Containers get no addresses, because each must be stored first.",
    cause="Check space with `df /var/lib/weavemesh`, and inodes with `df -i`.",
    remedy="Free some space. The agent recovers automatically.",
)
DISK_UNWRITABLE = Code(
    name="disk-unwritable",
    severity="fault",
    meaning="A file cannot be written. If it is in the state directory, containers get no addresses, and the agent "
    "cannot start again.",
    cause="`dmesg` shows disk errors.",
    remedy="Follow the remedy in the message. A running agent retries automatically.",
)
NEXT_START_FAILS = Code(
    name="next-start-fails",
    # Other users may be able to read a key.
    severity="open",
    meaning="The agent runs, but could not start again as this host, for example after a reboot.",
    cause="A state file has been deleted, damaged or opened to other users, or wireguard-go has been removed.",
    remedy="Follow the remedy in the message before you stop the agent or reboot.",
)
STATE_LOST = Code(
    name="state-lost",
    # Packets for a lost route leave unencrypted, and lost options may have named policies.
    severity="open",
    meaning="A state file was damaged and had no usable copy. The agent runs without it.",
    cause="Check `dmesg` for disk errors.",
    remedy="Re-enter what was lost, then remove the damaged `.lost` file.",
)
