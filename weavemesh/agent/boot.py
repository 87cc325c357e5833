"""Configures systemd to start the agent at boot, for `weavemesh up --enable`."""

import os
import re
import sys
from contextlib import suppress
from pathlib import Path

from weavemesh.agent import guard_units, unit_files
from weavemesh.agent.systemd_service import UNIT
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.options import DEFAULT_RUN_DIR
from weavemesh.config.sandbox import STANDARD, Sandbox
from weavemesh.credentials.cluster_secret import ENVIRONMENT
from weavemesh.linux import systemd
from weavemesh.mesh.guard import boot_check as guard


def forget_stale_unit() -> None:
    """Make systemd read the service's file again if it was changed or deleted. Raises UserError on failure.

    systemd still shows the unit of a former installation as loaded, although it cannot enable it any more.
    """
    unit = systemd.Unit.named(UNIT)
    if unit is not None and unit.is_stale:
        systemd.reload()


def sandbox() -> Sandbox:
    """Return the sandbox in which the service will run once it is enabled."""
    unit = systemd.Unit.named(UNIT)
    return STANDARD if unit is None else Sandbox.of_unit(unit.sandbox)


def check(config: AgentConfig) -> None:
    """Raise UserError if the systemd service could not run with this configuration. Nothing is changed."""
    if not systemd.is_running():
        remedy = "leave out --enable, and let this host's init system run `weavemesh up --foreground`"
        raise UserError("--enable needs systemd, which does not run here", remedy=remedy)
    if ENVIRONMENT in os.environ:
        raise UserError(f"the service does not get {ENVIRONMENT}", remedy=f"write the secret to {config.secret_file}")
    if (config.run_dir, config.state_dir) != (DEFAULT_RUN_DIR, DEFAULT_STATE_DIR):
        remedy = "leave out --enable, and set up the service with `systemctl edit weavemesh`"
        raise UserError("--enable works only with the default state and run directories", remedy=remedy)
    if systemd.Unit.named(UNIT) is None:
        for path in (sys.executable, os.path.realpath(sys.executable), str(unit_files.PACKAGE)):
            if STANDARD.hides(Path(path)) or not re.fullmatch(r"[\w/.+@-]+", path):
                raise UserError(f"the service cannot use {path}", remedy="install weavemesh in /opt/weavemesh")


def enable() -> list[str]:
    """Install and enable the systemd units, and return notes for the user.

    Raises UserError if a file of the service cannot be written, or if its unit is masked or cannot be enabled.
    """
    if systemd.Unit.named(UNIT) is None:
        _install_service()
    # The agent works without the boot guard, and `status` reports that it has not run.
    try:
        notes = guard_units.install()
    except UserError as error:
        notes = [f"warning: the boot guard was not installed: {error}"]
    systemd.enable(UNIT)
    # An operator may have masked the guard's unit.
    with suppress(UserError):
        systemd.enable(guard.UNIT)
    return notes


def _install_service() -> None:
    text = unit_files.template(UNIT)
    if Path(sys.executable).parent != Path(unit_files.BIN):
        text = text.replace(f"{unit_files.BIN}/python", sys.executable)
        text = text.replace(f"{unit_files.BIN}/weavemesh", f"{sys.executable} -P -m weavemesh")
    path = unit_files.DIRECTORY / UNIT
    try:
        unit_files.write(path, text, overwrite=False)
    except FileExistsError:
        raise UserError(f"{path} is masked or invalid", remedy=f"see `systemctl status {UNIT}`") from None
