"""Installs and removes the netavark plugin and Podman's network. All functions block.

A network of Podman's is a JSON file, which this module writes. `podman network create` would be too late for a script
that starts a container right after `podman system prune`.
"""

import functools
import hashlib
import json
import os
import re
import shutil
import subprocess
import tomllib
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error
from weavemesh.base.problem import Problem
from weavemesh.containers.cni import deferred_deletes, installation
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.podman.codes import PODMAN_NETWORK_FAILED

PLUGINS: Final = Path("/usr/local/libexec/netavark")
"""The first directory in which netavark looks for plugins."""
SETTINGS: Final = Path("/etc/containers")
TIMEOUT_S: Final = 30.0
_VENDOR_SETTINGS: Final = Path("/usr/share/containers")
_MAJOR_VERSION_MIN: Final = 5
_NAMED_MAX: Final = 5
_UNWRITABLE_REMEDY: Final = "if root can write there, run `weavemesh up`"
"""The command helps if the service's unit lacks the socket of `query_server`."""


def set_up(*, updates_plugin: bool = True) -> Path | None:
    """Install the plugin and the network if this host has Podman 5 or newer, and then return the network's file.

    Without `updates_plugin`, only a missing plugin is installed. Raises UserError on failure.
    """
    if not is_supported():
        return None
    if updates_plugin or not (PLUGINS / NAME).exists():
        _make_public(PLUGINS)
        try:
            installation.install_executables(PLUGINS, names=[NAME])
        except UserError as error:
            remedy = _UNWRITABLE_REMEDY if isinstance(error.__cause__, OSError) else error.remedy
            raise UserError(error.sentence, remedy=remedy) from error
    _create_network(path := _network_file())
    return path


def problem_of(error: UserError) -> Problem:
    """Return the problem for a failure of `set_up`."""
    return PODMAN_NETWORK_FAILED(f"Podman's containers cannot join the mesh: {error.sentence}", remedy=error.remedy)


def is_supported() -> bool:
    """Return whether this host has Podman 5 or newer. Raises UserError if Podman fails."""
    try:
        installed_at_ns = os.stat(shutil.which("podman") or "").st_ctime_ns
    except OSError:
        return False
    return _major_version(installed_at_ns) >= _MAJOR_VERSION_MIN


@functools.cache
def _major_version(_installed_at_ns: int) -> int:
    """Ask each installed Podman only once."""
    version = re.search(r"version (\d+)", _podman("--version"))
    return int(version[1]) if version else 0


def _network_file() -> Path:
    """Return where Podman keeps the network. Each file of containers.conf(5) overrides those before it."""
    directory = SETTINGS / "networks"
    drop_ins = sorted(SETTINGS.glob("containers.conf.d/*.conf"))
    for path in (_VENDOR_SETTINGS / "containers.conf", SETTINGS / "containers.conf", *drop_ins):
        with suppress(OSError, ValueError, LookupError, TypeError):
            directory = Path(tomllib.loads(path.read_text())["network"]["network_config_dir"] or directory)
    return directory / f"{NAME}.json"


def _driver_of(path: Path) -> object:
    """Return the driver of the network in this file, or None if the file is missing or damaged."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        return json.loads(path.read_bytes())["driver"]
    return None


def _create_network(path: Path) -> None:
    driver = _driver_of(path)
    if driver == NAME:
        return
    if driver is not None:
        raise UserError(
            f"Podman's network {NAME} has the driver {driver}",
            remedy=f"remove its containers, and run `podman network rm {NAME}`",
        )
    network = {
        "name": NAME,
        "id": hashlib.sha256(NAME.encode()).hexdigest(),
        "driver": NAME,
        "created": datetime.now(UTC).isoformat(),
        # Podman's own DNS server is not needed, because containers ask the agent.
        "dns_enabled": False,
    }
    _make_public(path.parent)
    try:
        installation.install_file(path, json.dumps(network, indent=4).encode(), mode=0o644)
    except OSError as error:
        raise UserError(f"{path} cannot be written: {error.strerror}", remedy=_UNWRITABLE_REMEDY) from error


def _make_public(directory: Path) -> None:
    """Create a directory and its parents so that all users can read them, whatever the service's umask."""
    with suppress(OSError):
        for missing in [path for path in (*reversed(directory.parents), directory) if not path.exists()]:
            missing.mkdir()
            missing.chmod(0o755)


def remove(*, disconnects: bool) -> list[str]:
    """Remove the networks that use the plugin, and then the plugin. Return messages that say what was done.

    A network that has containers stays, because Podman could not even delete them without it. With `disconnects`, they
    are disconnected first.
    """
    done: list[str] = []
    try:
        if (PLUGINS / NAME).exists():
            for network in _networks():
                done += _remove_network(network, disconnects=disconnects)
            if kept := _networks():
                return [*done, _how_to_remove(kept)]
            done += installation.remove_executables(PLUGINS)
    except UserError as error:
        return [*done, f"Podman's network {NAME} could not be removed: {error.sentence}", _how_to_remove([NAME])]
    # Podman may have been uninstalled before weavemesh.
    with suppress(OSError):
        if _driver_of(path := _network_file()) == NAME:
            path.unlink()
    with suppress(OSError):
        PLUGINS.rmdir()
    return done


def _remove_network(network: str, *, disconnects: bool) -> list[str]:
    done = []
    for container in _containers(network) if disconnects else ():
        # One that stays is named below.
        with suppress(UserError):
            _podman("network", "disconnect", network, container)
            done.append(f"disconnected the Podman container {container} from the mesh")
    if containers := _containers(network):
        return [*done, f"kept Podman's network {network}, which has containers: {', '.join(containers[:_NAMED_MAX])}"]
    _podman("network", "rm", network)
    return [*done, f"removed Podman's network {network}"]


def _how_to_remove(networks: list[str]) -> str:
    return (
        f"if the mesh does not return, `podman network rm --force {' '.join(networks)}` deletes those containers too, "
        f"and then `rm -rf {PLUGINS / NAME} {deferred_deletes.FOLDER}` removes the rest"
    )


def _containers(network: str) -> list[str]:
    return _podman("ps", "--all", f"--filter=network={network}", "--format={{.Names}}").split()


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
    raise UserError(f"podman fails: {reason}", remedy="check `podman info`")
