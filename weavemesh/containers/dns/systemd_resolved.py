"""Configures systemd-resolved to send the agent only the queries for the mesh domain and for the mesh file's names.

The settings are attached to the tunnel device. systemd-resolved loses them when the device is removed, and loses some
of them when it restarts.
"""

import asyncio
import shutil
import socket
import subprocess
from contextlib import suppress
from ipaddress import IPv4Address
from logging import INFO, WARNING
from pathlib import Path
from typing import Final

from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.containers.dns import codes

_RUNS: Final = Path("/run/systemd/resolve")
_SOCKET: Final = _RUNS / "io.systemd.Resolve"
"""The Varlink socket of systemd-resolved. Since version 246, it is recreated each time the service starts."""
_PROGRAM: Final = "resolvectl"
_TIMEOUT_S: Final = 5


class Resolved:
    """Maintains the systemd-resolved settings of one network device."""

    def __init__(self, interface: str) -> None:
        self._interface = interface
        self._applied: object = None
        """The settings that were last applied, plus the inode numbers and modification times of systemd-resolved's
        files at that point. If either changes, the settings are applied again.
        """
        self.problem: Problem | None = None

    async def update(self, index: int, server: IPv4Address, domains: tuple[str, ...]) -> None:
        """Make systemd-resolved send queries for `domains` to `server`, unless it is already configured to do so.

        `index` is the device's interface index. `server` must be an address of the device, because systemd-resolved
        sends its queries through that device.
        """
        if not is_running():
            self.problem = None
        elif self._applied != (index, server, domains, _files(index)):
            problem = await asyncio.to_thread(self._announce, server, domains)
            if problem is None:
                self._applied = (index, server, domains, _files(index))
                log(INFO, Event.KERNEL_CHANGED, action=f"systemd-resolved asks {server} about {', '.join(domains)}")
            elif problem != self.problem:
                log(WARNING, Event.KERNEL_FAILED, reason=problem.sentence)
            self.problem = problem

    async def withdraw(self) -> None:
        """Revert the device's settings in systemd-resolved."""
        self._applied = None
        if is_running():
            await asyncio.to_thread(_failure, "revert", self._interface)

    def _announce(self, server: IPv4Address, domains: tuple[str, ...]) -> Problem | None:
        # Turn off DNS over TLS and DNSSEC, which the agent does not support. This affects only the tunnel device.
        routing = " ".join(f"~{domain}" for domain in domains)
        settings = {"dnsovertls": "no", "dnssec": "no", "domain": routing, "default-route": "no", "dns": server}
        for name, value in settings.items():
            if failure := _failure(name, self._interface, *str(value).split()):
                return codes.RESOLVECTL_FAILED(
                    f"programs on this host cannot resolve mesh names: {failure}",
                    remedy="check that `resolvectl status` works as root, which needs D-Bus",
                )
        return None


def is_installed() -> bool:
    """Return whether systemd-resolved is installed, in which case it may be started at any time."""
    return shutil.which(_PROGRAM) is not None


def is_running() -> bool:
    """Return whether systemd-resolved is running."""
    if not _RUNS.exists() or not is_installed():
        return False
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        try:
            client.connect(str(_SOCKET))
        # The socket file remains after systemd-resolved has stopped.
        except ConnectionRefusedError:
            return False
        except OSError:
            return (_RUNS / "resolv.conf").exists()
    return True


def _files(index: int) -> list[tuple[int, int]]:
    """Return the inode numbers and modification times of systemd-resolved's socket and its file for interface `index`.

    They change when systemd-resolved restarts or another process changes the interface's DNS settings.
    """
    versions = []
    for path in (_SOCKET, _RUNS / "netif" / str(index)):
        with suppress(OSError):
            status = path.stat()
            versions.append((status.st_ino, status.st_mtime_ns))
    return versions


def _failure(*arguments: str) -> str | None:
    """Run `resolvectl` with `arguments`. Return an error message if it fails, and otherwise None. This call blocks."""
    try:
        subprocess.run(
            (_PROGRAM, *arguments), capture_output=True, text=True, errors="replace", timeout=_TIMEOUT_S, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        reason = (getattr(error, "stderr", None) or str(error)).strip()
        return f"`{_PROGRAM} {' '.join(arguments)}` failed: {reason}"
    return None
