"""Installs and removes the netavark plugin and Podman's network. All functions block."""

import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error
from weavemesh.containers.cni import installation
from weavemesh.containers.cni.installation import NAME

PLUGINS: Final = Path("/usr/local/libexec/netavark")
"""The first directory in which netavark looks for plugins."""
TIMEOUT_S: Final = 30.0
_MAJOR_VERSION_MIN: Final = 5


def set_up() -> None:
    """Install the plugin and create the network, if this host has Podman 5 or newer. Raises UserError on failure."""
    if not shutil.which("podman"):
        return
    version = re.search(r"version (\d+)", _podman("--version"))
    if version is None or int(version[1]) < _MAJOR_VERSION_MIN:
        return
    _make_public(PLUGINS)
    installation.install_executables(PLUGINS, names=[NAME])
    # Podman's own DNS server is not needed, because containers ask the agent.
    _podman("network", "create", "--ignore", "--disable-dns", "--driver", NAME, NAME)


def _make_public(directory: Path) -> None:
    """Create a directory and its parents so that all users can read them, whatever the service's umask."""
    with suppress(OSError):
        for missing in [path for path in (*reversed(directory.parents), directory) if not path.exists()]:
            missing.mkdir()
            missing.chmod(0o755)


def remove() -> list[str]:
    """Remove the networks that use the plugin, and then the plugin. Return messages that say what was done.

    A network that has containers stays, because Podman could not even delete them without it.
    """
    if not (PLUGINS / NAME).exists():
        return []
    done = []
    try:
        for network in _networks():
            if containers := _podman("ps", "--all", f"--filter=network={network}", "--format={{.Names}}").split():
                done.append(f"kept Podman's network {network}, which has containers: {', '.join(containers[:5])}")
            else:
                _podman("network", "rm", network)
                done.append(f"removed Podman's network {network}")
        if not _networks():
            done += installation.remove_executables(PLUGINS)
            with suppress(OSError):
                PLUGINS.rmdir()
    except UserError as error:
        done.append(f"Podman's network {NAME} could not be removed: {error.sentence}")
    return done


def _networks() -> list[str]:
    if not shutil.which("podman"):
        return []
    return _podman("network", "ls", f"--filter=driver={NAME}", "--format={{.Name}}").split()


def _podman(*arguments: str) -> str:
    """Return the output of a command. Raises UserError if it fails."""
    try:
        done = subprocess.run(
            ("podman", *arguments),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.SubprocessError) as error:
        reason = getattr(error, "strerror", None) or "it does not answer"
    else:
        if done.returncode == 0:
            return done.stdout
        reason = program_error(done.stderr, status=done.returncode)
    raise UserError(f"podman fails: {reason}", remedy="check `podman info`, and restart the agent")
