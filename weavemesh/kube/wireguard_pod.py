"""Runs wireguard-go in a separate pod, so that a node's tunnels survive an upgrade of its agent.

If wireguard-go ran in the agent's pod, it would be terminated whenever that pod is replaced. The option `--datapath
held` tells the agent to use the separate process (`weavemesh.linux.wireguard.datapath`). If the kernel has WireGuard,
the separate pod is idle until the agent's node label removes it.
"""

import asyncio
import os
import shutil
import sys
from typing import NoReturn

from weavemesh.base.errors import UserError
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard
from weavemesh.linux.wireguard.device import DeviceError
from weavemesh.linux.wireguard.userspace import PROGRAM, Userspace

_WAIT = (
    "import signal; ends = {signal.SIGTERM, signal.SIGINT}; "
    "signal.pthread_sigmask(signal.SIG_BLOCK, ends); signal.sigwait(ends)"
)
"""Python program that waits for SIGTERM or SIGINT. A container's PID 1 must handle these signals explicitly, because
the kernel does not apply their default action to it.
"""


async def is_needed() -> bool:
    """Return whether the kernel lacks WireGuard. Raises UserError if this process lacks the permission to check."""
    return not await kernel_has_wireguard()


def become_wireguard(interface: str) -> NoReturn:
    """Replace this process with wireguard-go, without passing on the environment variables.

    If the agent started a wireguard-go process of its own while this pod was absent, that process is stopped first.
    Raises UserError if wireguard-go is not installed or the interface cannot be taken over.
    """
    program = shutil.which(PROGRAM)
    if program is None:
        raise UserError(f"{PROGRAM} is not in PATH", remedy="install it, or a kernel with WireGuard (5.6 or later)")
    try:
        asyncio.run(Userspace(interface).hold())
    except (DeviceError, OSError) as error:
        raise UserError(f"{interface} cannot be taken over: {error}", remedy="the kubelet will try it again") from error
    os.execve(program, [PROGRAM, "--foreground", interface], {"PATH": os.defpath})


def become_idle() -> NoReturn:
    """Replace this process with a minimal Python process that only waits to be terminated."""
    os.execve(sys.executable, [sys.executable, "-I", "-S", "-c", _WAIT], {"PATH": os.defpath})
