"""Finds the boot guard's loader, which pip builds only on a host with a C compiler."""

import sysconfig
from pathlib import Path
from typing import Final

import weavemesh

NAME: Final = "weavemesh-guard"
PATHS: Final = (
    Path(weavemesh.__file__).resolve().parents[1] / "build" / NAME,
    Path(sysconfig.get_path("scripts"), NAME),
)
"""Possible locations of the loader: in a source checkout after `make setup`, and beside the installed commands."""
REMEDY: Final = (
    "install a release's wheel, or run `apt-get install gcc libc6-dev` (on Fedora: `dnf install gcc glibc-static`) and "
    "install weavemesh again with pip's --force-reinstall --no-cache-dir; then run `weavemesh up --enable`"
)


def find() -> Path | None:
    return next((path for path in PATHS if path.is_file()), None)
