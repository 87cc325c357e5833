"""Finds the dockerd process without connecting to its socket, which could start it through socket activation."""

import json
import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

SOCKET: Final = Path("/run/docker.sock")
PID_FILE: Final = Path("/run/docker.pid")
POLL_INTERVAL_S: Final = 2.0
"""Interval for polling whether dockerd is running. It is short, because the plugin socket is opened only once dockerd
runs, and a starting dockerd looks for its plugins only after 1, 3, 7 and 15 s.
"""
SEARCH_INTERVAL_S: Final = 5
"""Minimum interval between two searches of the processes for dockerd."""
_BOOLEANS: Final = {"0": False, "1": True}


class _Search:
    """Searches the processes for dockerd. A host can have thousands, so long-running ones are not read each time."""

    def __init__(self) -> None:
        self._socket_time = self._period = -1
        self._pid: str | None = None
        self._rejected_once: set[str] = set()
        self._rejected_twice: set[str] = set()
        """A process is read in two searches, because it may have been about to execute dockerd in the first."""

    def find(self, socket_time: int) -> str | None:
        """Return the result of the latest search. A new `socket_time` starts one among all processes."""
        period = int(time.monotonic() // SEARCH_INTERVAL_S)
        if socket_time != self._socket_time:
            self._rejected_once, self._rejected_twice = set(), set()
        elif period == self._period:
            return self._pid
        pids = set(filter(str.isdigit, os.listdir("/proc")))
        daemons = set(filter(_is_dockerd, pids - self._rejected_twice))
        self._rejected_twice = (self._rejected_once & pids) - daemons
        self._rejected_once = pids - daemons
        self._socket_time, self._period, self._pid = socket_time, period, min(daemons, key=int, default=None)
        return self._pid


_SEARCH: Final = _Search()


def process_id() -> str | None:
    """Return the process ID of dockerd, or None if it is not running."""
    with suppress(OSError):
        pid = PID_FILE.read_text(errors="replace").strip()
        if pid.isdigit() and os.path.exists(f"/proc/{pid}"):
            return pid
    # Fall back to scanning /proc, because the snap and some other installations keep their PID file elsewhere.
    try:
        socket_time = SOCKET.stat().st_mtime_ns
    except OSError:
        return None
    searched = _SEARCH.find(socket_time)
    return searched if searched is not None and _is_dockerd(searched) else None


def options() -> set[str]:
    """Return dockerd's settings in the form `iptables=false`."""
    return {f"{name}={_BOOLEANS.get(str(value), value)}".lower() for name, value in settings().items()}


def settings() -> dict[str, object]:
    """Return dockerd's settings from its configuration file and its arguments, in the form of daemon.json."""
    arguments: list[tuple[str, str]] = []
    with suppress(OSError):
        line = Path(f"/proc/{process_id()}/cmdline").read_text(errors="replace")
        arguments = re.findall(r"\0--([\w-]+)(?:[=\0](?!-)([^\0]+))?", line)
    given: dict[str, object] = {name: value or True for name, value in arguments}
    if servers := [server for name, value in arguments if name == "dns" for server in value.split(",")]:
        given["dns"] = servers
    network_options: dict[str, dict[str, str]] = {}
    for name, value in arguments:
        if name == "default-network-opt":
            driver, _, option = value.partition("=")
            key, _, setting = option.partition("=")
            network_options.setdefault(driver, {})[key] = setting
    if network_options:
        given["default-network-opts"] = network_options
    with suppress(OSError, ValueError, TypeError):
        given |= json.loads(Path(translate_path(str(given.get("config-file", "/etc/docker/daemon.json")))).read_bytes())
    return given


def translate_path(path: str) -> str:
    """Translate a path in dockerd's mount namespace for use by this process. The Docker snap has its own mounts."""
    return f"/proc/{process_id() or 'self'}/root{os.path.realpath(path)}"


def _is_dockerd(pid: str) -> bool:
    """Return whether `pid` is a dockerd in this network namespace, which excludes rootless and nested Docker."""
    try:
        with open(f"/proc/{pid}/comm", "rb") as name:
            return name.read().startswith(b"dockerd") and os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net")
    except OSError:
        return False
