"""Reads the templates of weavemesh's systemd files, and writes such files to /etc/systemd/system."""

from pathlib import Path
from typing import Final

import weavemesh
from weavemesh.base.private_file import unwritable, write_private

DIRECTORY: Final = Path("/etc/systemd/system")
BIN: Final = "/opt/weavemesh/bin"
"""The directory in which the templates expect weavemesh's programs."""
PACKAGE: Final = Path(weavemesh.__file__).resolve().parent
_TEMPLATES: Final = (PACKAGE / "share", PACKAGE.parent / "deploy" / "systemd")
"""Directories of the templates: the first in an installed wheel, the second in a source checkout."""


def template(name: str) -> str:
    return next(path / name for path in _TEMPLATES if (path / name).exists()).read_text()


def write(path: Path, text: str, *, overwrite: bool) -> None:
    """Write the file atomically. Raises FileExistsError without `overwrite`, and UserError if the write fails."""
    write_private(path, text.encode(), overwrite=overwrite)
    path.chmod(0o644)


def remove(path: Path) -> None:
    """Remove the file if it exists. Raises UserError if that fails."""
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise unwritable(path, error) from error
