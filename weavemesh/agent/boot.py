"""Configures systemd to start the agent at boot, for `weavemesh up --enable`."""

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import weavemesh
from weavemesh.agent.systemd_service import UNIT
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.options import DEFAULT_RUN_DIR, Options
from weavemesh.config.sandbox import STANDARD, Sandbox
from weavemesh.credentials.cluster_secret import ENVIRONMENT
from weavemesh.linux import systemd
from weavemesh.mesh.guard import boot_check as guard

_PACKAGE: Final = Path(weavemesh.__file__).resolve().parent
_TEMPLATES: Final = (_PACKAGE / "share", _PACKAGE.parent / "deploy" / "systemd")
"""Directories of the unit file templates: the first in an installed wheel, the second in a source checkout."""
_BIN: Final = "/opt/weavemesh/bin"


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
        for path in (sys.executable, os.path.realpath(sys.executable), str(_PACKAGE)):
            if STANDARD.hides(Path(path)) or not re.fullmatch(r"[\w/.+@-]+", path):
                raise UserError(f"the service cannot use {path}", remedy="install weavemesh in /opt/weavemesh")


def enable(options: Options) -> None:
    """Write the options to the options file, install the systemd units if they are missing, and enable them.

    Raises UserError if a file cannot be written, or if the unit is masked or cannot be enabled.
    """
    options_file.update(options)
    _install(UNIT)
    systemd.enable(UNIT)
    # An operator may have masked the guard's unit. `status` has a note while that unit is not in use.
    with suppress(UserError):
        _install(guard.UNIT)
        systemd.enable(guard.UNIT)


def _install(unit: str) -> None:
    if systemd.Unit.named(unit) is not None:
        return
    text = next(path / unit for path in _TEMPLATES if (path / unit).exists()).read_text()
    if Path(sys.executable).parent != Path(_BIN):
        text = text.replace(f"{_BIN}/python", sys.executable)
        text = text.replace(f"{_BIN}/weavemesh", f"{sys.executable} -P -m weavemesh")
    path = Path("/etc/systemd/system", unit)
    try:
        write_private(path, text.encode(), overwrite=False)
    except FileExistsError:
        raise UserError(f"{path} is masked or invalid", remedy=f"see `systemctl status {unit}`") from None
    path.chmod(0o644)
