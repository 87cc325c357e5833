"""Installs and updates the boot guard's systemd files where no package provides them.

`weavemesh up --enable` calls this, and the installation scripts run it as a module. Each file ends with a checksum, by
which a later release tells whether the operator has changed it.
"""

import hashlib
import sys
from pathlib import Path
from typing import Final

from weavemesh.agent import unit_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import make_directory
from weavemesh.mesh.guard import loader_file
from weavemesh.mesh.guard.boot_check import UNIT

_FILES: Final = ("weavemesh-guard-shutdown.service", "nftables.service.d/weavemesh-guard.conf", UNIT)
"""Paths below a directory of units. The main unit comes last, because it wants the first."""
_OTHER_DIRECTORIES: Final = tuple(Path(root, "systemd/system") for root in ("/run", "/usr/local/lib", "/usr/lib"))
"""Directories whose files one of ours would override, such as the Debian package's units or a temporary mask."""
_CHECKSUM_LABEL: Final = "# weavemesh updates this file unless you change it. Checksum: "


def install() -> list[str]:
    """Write the files that are missing or outdated, and return a note for each that the operator has changed.

    systemd must reload its units afterwards. Raises UserError if the loader is missing or a file cannot be written.
    """
    if any(_is_masked(directory / UNIT) for directory in (unit_files.DIRECTORY, *_OTHER_DIRECTORIES)):
        return []
    notes = []
    for name in _FILES:
        path = unit_files.DIRECTORY / name
        if _is_masked(path):
            continue
        if _is_changed(path):
            notes.append(f"keeping {path}, which you have changed; to update it, delete it and repeat `up --enable`")
        elif any((directory / name).exists() for directory in _OTHER_DIRECTORIES):
            unit_files.remove(path)
        else:
            _write(path)
    return notes


def _write(path: Path) -> None:
    text = unit_files.template(path.name).replace(f"{unit_files.BIN}/{loader_file.NAME}", str(_loader()))
    make_directory(path.parent, mode=0o755)
    unit_files.write(path, f"{text}{_CHECKSUM_LABEL}{_checksum(text)}\n", overwrite=True)


def _loader() -> Path:
    if path := loader_file.find():
        return path
    raise UserError(
        f"{loader_file.PATHS[-1]} is missing, as after an installation without a C compiler", remedy=loader_file.REMEDY
    )


def _is_masked(path: Path) -> bool:
    """systemd takes both a link to /dev/null and an empty file for a mask."""
    return path.exists() and path.stat().st_size == 0


def _is_changed(path: Path) -> bool:
    """Return whether the file exists, and is not as a release of weavemesh wrote it."""
    if path.is_symlink():
        return True
    if not path.exists():
        return False
    text, _, checksum = path.read_text(errors="replace").partition(_CHECKSUM_LABEL)
    return checksum != f"{_checksum(text)}\n"


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


if __name__ == "__main__":
    try:
        for note in install():
            sys.stderr.write(f"weavemesh: {note}\n")
    except UserError as error:
        sys.exit(f"weavemesh: {error}")
