"""Stops the agent and removes everything that it created on this host.

This works even if the agent was killed, hangs, or never ran. The process is found by its lock
(`weavemesh.api.agent_process`), and devices, routes and rules by their names and marks (`weavemesh.agent.cleanup`). If
a systemd service manages the agent, the service is stopped (`weavemesh.agent.systemd_service`).
"""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from weavemesh.access.invitations import guest
from weavemesh.agent import fresh_start, systemd_service
from weavemesh.agent.cleanup import cleanup_error, pods_left, remove_everything, restore_settings
from weavemesh.api.agent_process import TUNNELS_FILE
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import TEMPORARY_SUFFIX
from weavemesh.base.state_directory import StateDirectory, is_state_name
from weavemesh.base.state_file import Header
from weavemesh.cli.shared.admin import trust_files
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.stop import stop_agent
from weavemesh.config.folders import forget_state_dir
from weavemesh.config.last_start import last_options
from weavemesh.config.options import environment_options
from weavemesh.config.proxy import REJECTION_FILE
from weavemesh.containers.cni import deferred_deletes
from weavemesh.containers.compose.files import has_header
from weavemesh.containers.dns import stand_in, standby
from weavemesh.containers.docker import cutoff, engine_api, placeholders
from weavemesh.containers.docker import driver as docker
from weavemesh.containers.podman import installation as podman
from weavemesh.linux import namespace_lock
from weavemesh.mesh.control import gossip_cache
from weavemesh.mesh.guard import boot_record
from weavemesh.policy import copies

STATE_FILE_MAGIC = b"weavemesh-state "
"""Magic prefix of the state files that `weavemesh.base.state_directory` writes."""

KEY_FILE_MAGIC = b"weavemesh "
"""Magic prefix of the key files that `weavemesh.credentials.identity` writes."""

STATE_SUBDIRECTORIES = ("cni", fresh_start.FORMER_FOLDER)
"""Subdirectories that the agent creates in the state directory."""

RUN_FILES = (
    guest.KEY_FILE,
    state_files.ADMIN_TRUST.name,
    state_files.GUARD.name,
    *(boot_record.FILE, *boot_record.LOADER_FILES),
    REJECTION_FILE,
    TUNNELS_FILE,
    copies.EXPORT_FILE,
    *("agent.sock", "agent.sock.new", "agent.pid", "agent.log", "agent.log.1", "cni.sock", "cni.sock.new"),
    "cni.sock.unanswered",
    *(*stand_in.FILES, f"{stand_in.SOCKET_FILE}.new"),
    *("original-settings", systemd_service.REQUEST_FILE, systemd_service.FAILURE_FILE),
)
"""Names of all files that the agent creates in the run directory."""

UNENCRYPTED = (
    "until the next `weavemesh up`, packets from this host to addresses of the mesh and of routed networks follow "
    "its other routes, unencrypted"
)
_DOCKER_TIMEOUT_S = 10.0
_COMPOSE_FILES_LABEL = "com.docker.compose.project.config_files"
_SOCKETS = ("agent.sock", "agent.sock.new", "cni.sock", "cni.sock.new")


class Installed(NamedTuple):
    """Locates the directories and the WireGuard device of the installation to remove.

    The state directory is looked up lazily, so that the agent can be stopped even if the file that records the
    directory's location is damaged.
    """

    cli: Invocation
    given_state_dir: str | None
    given_interface: str | None = None

    @property
    def state_dir(self) -> Path:
        return self.cli.state_dir(self.given_state_dir)

    @property
    def interface(self) -> str:
        """Name of the WireGuard device to delete. If the saved options are unreadable, the default "wm0" is assumed."""
        given = self.given_interface or environment_options(os.environ).interface
        return given or last_options(self.state_dir).interface or "wm0"


def refuse_foreign_files(state: Path) -> None:
    if foreign := _foreign_files(state):
        raise UserError(
            f"the state directory {state} contains files that are not from weavemesh: {', '.join(foreign[:5])}",
            remedy="move them, or name the right directory with --state-dir; nothing was removed",
        )


def remove_from_host(installed: Installed) -> list[str]:
    """Remove all traces of weavemesh from this host, except the cluster secret and the trusted admin key.

    Returns messages that describe what was done. Raises UserError if another agent is using the state directory or a
    step fails.
    """
    state, run = installed.state_dir, installed.cli.run_dir
    sentences = down(installed)
    if state.is_dir():
        if state_files.ADMIN_TRUST.path(state).exists():
            trust_files(installed.cli, state_dir=state).copy_beside_secret()
        # Opening the state directory locks it, and so fails if an agent with another run directory is using it.
        with StateDirectory.open(state):
            removed = _remove_contents(state)
        # In a container, the directory is a mount point and cannot be removed.
        with suppress(OSError):
            state.rmdir() if not state.is_symlink() else state.unlink()
        sentences.append(f"removed {state} with {removed} {'file' if removed == 1 else 'files'}")
    forget_state_dir(run, state_dir=state)
    sentences += remove_run_files(run)
    return sentences + remove_deferred_deletes()


def reset_node_state(installed: Installed) -> list[str]:
    """Remove weavemesh's network setup from a node whose agent has exited, and archive the node's state files.

    Returns messages that describe what was done. Raises UserError if another agent is using the state directory or a
    step fails.
    """
    with StateDirectory.open(installed.state_dir) as folder:
        had_pods = asyncio.run(pods_left()) > 0
        sentences = remove_network(installed, keep_pods=False, is_uninstalling=False) + remove_deferred_deletes()
        gossip_cache.remove(installed.cli.run_dir)
        sentences.append(f"moved the former state to {fresh_start.set_aside(folder)}")
    if had_pods:
        sentences.append("the pods whose interfaces were removed have no network; delete those that still exist")
    return sentences


def require_root() -> None:
    if os.geteuid() != 0:
        raise UserError("only root can remove tunnels", remedy="try: sudo weavemesh …")


def down(installed: Installed, *, keep_pods: bool = False) -> list[str]:
    require_root()
    stopped = stop_agent(installed.cli.run_dir)
    namespace_lock.refuse_other_agent()
    return stopped + remove_network(installed, keep_pods=keep_pods, is_uninstalling=False)


def remove_network(installed: Installed, *, keep_pods: bool, is_uninstalling: bool) -> list[str]:
    try:
        removed = cutoff.cut_off(is_temporary=keep_pods)
    except OSError as error:
        raise cleanup_error("cutting off the Docker containers", error) from error
    removed += asyncio.run(docker.remove_networks(include_user_networks=is_uninstalling))
    removed += podman.remove(disconnects=is_uninstalling)
    standby.remove(installed.cli.run_dir)
    removed += asyncio.run(remove_everything(installed.interface, keep_pods=keep_pods))
    removed += restore_settings(installed.cli.run_dir)
    for name in _SOCKETS:
        (installed.cli.run_dir / name).unlink(missing_ok=True)
    return removed or ["there were no tunnels, routes or rules to remove"]


def notes() -> list[str]:
    """Return warnings about what no longer works without the mesh, such as the projects of `weavemesh compose`."""
    paths: set[str] = set()
    with suppress(OSError):
        for container in asyncio.run(asyncio.wait_for(engine_api.containers(with_stopped=True), _DOCKER_TIMEOUT_S)):
            paths.update((container.labels or {}).get(_COMPOSE_FILES_LABEL, "").split(","))
    if not (overrides := ", ".join(sorted(path for path in paths if has_header(Path(path))))):
        return [UNENCRYPTED]
    commands = [f"`{placeholders.removal_command()}`"] if asyncio.run(placeholders.exist()) else []
    commands.append("`docker compose up`")
    remedy = f"delete {overrides} (also from COMPOSE_FILE, if set), and run {' and '.join(commands)}"
    return [UNENCRYPTED, f"to start Compose projects without the mesh, {remedy}"]


def _foreign_files(state: Path) -> list[str]:
    """Return the sorted names of the entries in the state directory that weavemesh did not create."""
    if not state.is_dir():
        return []
    entries = sorted(state.iterdir())
    others = [entry.name for entry in entries if not _is_ours(entry)]
    # A damaged state file may have lost its magic prefix, and can then be recognized only by its name. Rely on names
    # only if the directory also contains an intact weavemesh file.
    return others if len(others) == len(entries) else [name for name in others if not is_state_name(name)]


def _is_ours(entry: Path) -> bool:
    if entry.is_symlink():
        return False
    if entry.is_dir():
        return entry.name in STATE_SUBDIRECTORIES
    if state_files.named(entry.name).header is Header.NONE or entry.name.endswith(TEMPORARY_SUFFIX):
        return True
    try:
        with entry.open("rb") as file:
            head = file.read(len(STATE_FILE_MAGIC))
    except OSError:
        return False
    return head.startswith((STATE_FILE_MAGIC, KEY_FILE_MAGIC))


def _remove_contents(folder: Path) -> int:
    entries = list(folder.iterdir())
    for entry in entries:
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()
    return len(entries)


def remove_run_files(run: Path) -> list[str]:
    gossip_cache.remove(run)
    present = [run / name for name in RUN_FILES if (run / name).exists()]
    for path in present:
        path.unlink()
    if not run.is_dir():
        return []
    left = sorted(entry.name for entry in run.iterdir() if entry.name != systemd_service.STOPPED_FILE)
    if left:
        return [f"kept {run}, which contains other files: {', '.join(left[:5])}"]
    with suppress(OSError):
        run.rmdir()
        return [f"removed {run}"]
    return []


def remove_deferred_deletes() -> list[str]:
    """Remove the CNI DEL requests that the plugin queued while no agent was running."""
    if not deferred_deletes.FOLDER.is_dir():
        return []
    # The directory may be a mount point, which can be emptied but not removed.
    shutil.rmtree(deferred_deletes.FOLDER, ignore_errors=True)
    return [f"removed {deferred_deletes.FOLDER}"]
