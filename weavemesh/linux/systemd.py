"""Queries, starts and stops systemd services by running `systemctl`. All calls block."""

import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Final, Self

from msgspec import Struct

from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.formatting import program_error

_BOOTED: Final = Path("/run/systemd/system")
"""This directory exists only if the host was booted with systemd (sd_booted(3))."""
_TIMEOUT_S: Final = 120
"""Timeout for `systemctl`. It exceeds the 90 s that systemd waits by default before it kills a stopping service."""
_PROPERTIES: Final = (
    "LoadState,ActiveState,SubState,UnitFileState,NeedDaemonReload,MainPID,Job,ExecStart,Environment,EnvironmentFiles"
)
_SANDBOX_PROPERTIES: Final = (
    *("ProtectHome", "PrivateTmp", "InaccessiblePaths", "BindPaths", "BindReadOnlyPaths"),
    *("ProtectSystem", "ReadWritePaths", "StateDirectory", "RuntimeDirectory"),
)


class Unit(Struct, frozen=True, kw_only=True):
    """A snapshot of the state of a systemd service."""

    name: str
    command: tuple[str, ...]
    variables: dict[str, str]
    """Environment variables set in the unit file. Values from `variable_files` take precedence."""
    variable_files: tuple[Path, ...]
    main_pid: int
    """PID of the service's main process, or 0 if it is not running."""
    is_enabled: bool
    is_started: bool
    """True if the service is running or systemd is about to start it."""
    awaits_restart: bool
    has_failed: bool = False
    is_stale: bool = False
    """True if the unit's files were changed or deleted after systemd had read them."""
    sandbox: dict[str, str] = {}
    """The settings that decide which files the service can read and write."""

    @classmethod
    def named(cls, name: str) -> Self | None:
        """Return the state of a service, or None if it does not exist or systemd is unreachable, as in a container."""
        if not is_running():
            return None
        try:
            shown = _systemctl("show", f"--property={_PROPERTIES},{','.join(_SANDBOX_PROPERTIES)}", "--", name)
        except UserError:
            return None
        values = dict(re.findall(r"^(\w+)=(.*)", shown, re.MULTILINE))
        if values.get("LoadState") != "loaded":
            return None
        return cls(
            name=name,
            command=tuple(values.get("ExecStart", "").partition("argv[]=")[2].partition(" ; ")[0].split()),
            variables=dict(word.partition("=")[::2] for word in shlex.split(values.get("Environment", ""))),
            variable_files=tuple(map(Path, re.findall(r"^EnvironmentFiles=(.*) \(", shown, re.MULTILINE))),
            main_pid=int(values["MainPID"]),
            is_enabled=values.get("UnitFileState", "").startswith("enabled"),
            is_started=values["ActiveState"] not in ("inactive", "failed") or bool(values.get("Job")),
            awaits_restart=values["SubState"] == "auto-restart",
            has_failed=values["ActiveState"] == "failed",
            is_stale=values.get("NeedDaemonReload") == "yes",
            sandbox={key: values[key] for key in _SANDBOX_PROPERTIES if key in values},
        )

    def start(self) -> None:
        """Start the service without waiting for it. Raises UserError if `systemctl` fails."""
        _systemctl("start", "--no-block", self.name)

    def stop(self) -> None:
        """Stop the service and wait for it to exit; systemd will not restart it. Raises UserError on failure."""
        _systemctl("stop", self.name)


def is_running() -> bool:
    """Return whether systemd is this host's init system."""
    return _BOOTED.is_dir()


def reload() -> None:
    """Make systemd read all unit files again. Raises UserError on failure."""
    _systemctl("daemon-reload")


def enable(name: str) -> None:
    """Enable a unit at boot, which also makes systemd reload its unit files. Raises UserError on failure."""
    _systemctl("enable", name)


def disable(name: str) -> None:
    """Keep a unit from starting at boot. Raises UserError on failure."""
    _systemctl("disable", name)


def service_of(pid: int) -> str | None:
    """Return the name of the systemd service that a process belongs to, or None."""
    try:
        groups = Path(f"/proc/{pid}/cgroup").read_text()
    except OSError:
        return None
    match = re.search(r"^\d+:(?:name=systemd)?:.*/([^/\n]+\.service)$", groups, re.MULTILINE)
    return match[1] if match else None


def _systemctl(*arguments: str) -> str:
    command = ("systemctl", "--no-ask-password", *arguments)
    try:
        return subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=_TIMEOUT_S, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        reason = program_error(str(getattr(error, "stderr", None) or error), status=1)
        raise UserError(
            f"`systemctl {' '.join(arguments)}` failed: {reason}",
            remedy=f"see `systemctl status {arguments[-1]}`" if os.geteuid() == 0 else permission_remedy(),
        ) from error
