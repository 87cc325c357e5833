"""Keeps a second agent out of a network namespace, whose tables and routes it would share with the first.

A lock file belongs to a directory, and any user could take a port or an abstract socket to keep the agent from
starting. The lock is therefore an NFLOG group to which nothing logs. It belongs to the network namespace, binding it
needs CAP_NET_ADMIN, and the kernel releases it when the agent exits.
"""

from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import other_agent_remedy
from weavemesh.linux import claims
from weavemesh.linux.netlink.nflog import PacketLog

_GROUP: Final = claims.AGENT_LOCK.value
_BOUND_GROUPS: Final = Path("/proc/thread-self/net/netfilter/nfnetlink_log")


def take() -> AbstractContextManager[object]:
    """Take the lock, unless the kernel lacks NFLOG. Raises UserError if another agent holds it."""
    with suppress(UserError):
        return PacketLog(_GROUP)
    refuse_other_agent()
    return nullcontext()


def refuse_other_agent() -> None:
    """Raise UserError if an agent holds the lock. This does not take the lock, so it cannot disturb a start."""
    with suppress(OSError):
        if any(int(line.split()[0]) == _GROUP for line in _BOUND_GROUPS.read_text().splitlines()):
            raise UserError(
                f"another weavemesh agent runs in this network namespace, and holds the NFLOG group {_GROUP}",
                remedy=other_agent_remedy(
                    on_a_host="use its --run-dir, or end it; `pgrep -a weavemesh` shows its process and options"
                ),
            )
