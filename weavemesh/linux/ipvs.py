"""Detects whether IPVS carries the connections to a cluster's Services.

IPVS takes such a packet from the input hook and sends it on through the output hook, as if the host had sent it. The
packet therefore misses the forward hook, in which network policies apply.
"""

import socket
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

INTERFACE: Final = "kube-ipvs0"
"""The interface that kube-proxy creates in IPVS mode."""
_TABLE: Final = Path("/proc/net/ip_vs")
_HEADER_LINES: Final = 3


def carries_services() -> bool:
    """Return whether kube-proxy has virtual servers in IPVS.

    Neither sign is enough alone. The interface outlives a switch to another mode, and other programs, such as
    keepalived and kube-vip, have virtual servers too.
    """
    with suppress(OSError):
        socket.if_nametoindex(INTERFACE)
        # A large cluster has a long table, so read only up to its first virtual server.
        with _TABLE.open("rb") as table:
            return any(islice(table, _HEADER_LINES, None))
    return False
