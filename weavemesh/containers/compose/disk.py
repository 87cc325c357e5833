"""Looks into this host's volumes and mounted paths, to tell data from the files that come with a project."""

import os
import re
import stat
import subprocess
from collections.abc import Iterator
from enum import Enum, auto
from functools import cached_property
from pathlib import Path
from typing import Final

from weavemesh.containers.compose.project import NETWORK_STORAGE
from weavemesh.containers.description.own_data import CERTIFICATE_ENDINGS, CONFIGURATION_ENDINGS
from weavemesh.containers.docker import daemon
from weavemesh.containers.docker.engine_api import Volume

_MOUNTS: Final = Path("/proc/self/mounts")
_PLACEHOLDERS: Final = (".gitkeep", ".gitignore", ".keep")
_PROVIDED: Final = re.compile(
    rf".*\.({CONFIGURATION_ENDINGS}|{CERTIFICATE_ENDINGS}|example|js|lua|php|py|rb|ts)|(Caddy|Docker)file|README.*"
)
"""Matches the names of files that people write, and services only read."""


class Content(Enum):
    """What a volume or a path of this host holds."""

    NOTHING = auto()
    """It is absent, or has no files."""
    PROVIDED = auto()
    """It has only configuration, certificates and source code, which the user copies to each host."""
    DATA = auto()
    """It has other files, or cannot be read."""
    REMOTE = auto()
    """It is on network storage."""


class Disk:
    """Inspects the storage of the project in `directory`. It reads no file, and stops at the first one with data."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.resolve()

    def volume_content(self, volume: Volume) -> Content:
        options = volume.options or {}
        if volume.driver != "local" or options.get("type") in NETWORK_STORAGE:
            return Content.REMOTE
        if options.get("type") == "tmpfs":
            return Content.NOTHING
        if "bind" in options.get("o", ""):
            return self.path_content(options.get("device", ""))
        # Docker mounts a block device only while a container uses it.
        if "device" in options:
            return Content.DATA
        try:
            has_files = any(_files(daemon.translate_path(volume.mountpoint)))
        except OSError:
            return Content.DATA
        return Content.DATA if has_files else Content.NOTHING

    def path_content(self, path: str) -> Content:
        """Return what a bind mount holds.

        Projects often mount their configuration or source code without `:ro`, so a writable mount with files need not
        hold data. Files do not count if their names show what they are, or if Git has them as they are.
        """
        path = os.path.realpath(path)
        if self._file_system(path) in NETWORK_STORAGE:
            return Content.REMOTE
        content = Content.NOTHING
        try:
            for file in _files(path):
                if not _PROVIDED.fullmatch(os.path.basename(file)) and file not in self._tracked:
                    return Content.DATA
                content = Content.PROVIDED
        except OSError:
            return Content.DATA
        return content

    def _file_system(self, path: str) -> str:
        mount_point = max(
            (point for point in self._file_systems if Path(path).is_relative_to(point)), key=len, default=""
        )
        return self._file_systems.get(mount_point, "")

    @cached_property
    def _file_systems(self) -> dict[str, str]:
        """The type of file system at each mount point."""
        rows = (line.split(" ") for line in os.fsdecode(_MOUNTS.read_bytes()).splitlines())
        return {row[1].replace(r"\040", " "): row[2] for row in rows}

    @cached_property
    def _tracked(self) -> set[str]:
        """The unmodified files that Git tracks in the project's directory."""
        return self._git_files("--cached") - self._git_files("--modified")

    def _git_files(self, option: str) -> set[str]:
        command = ["git", "-C", str(self._directory), "-c", "core.fsmonitor=false", "ls-files", "-z", option]
        try:
            listing = subprocess.run(command, capture_output=True, check=True).stdout
        except (OSError, subprocess.CalledProcessError):
            return set()
        return {str(self._directory / name) for name in os.fsdecode(listing).split("\0") if name}


def _files(path: str) -> Iterator[str]:
    """Yield the regular files at or below `path`, except placeholders. Raises OSError if a directory is unreadable."""
    try:
        status = os.stat(path)
    except (FileNotFoundError, NotADirectoryError):
        return
    if stat.S_ISREG(status.st_mode) and status.st_size:
        yield path
    directories = [path] if stat.S_ISDIR(status.st_mode) else []
    while directories:
        with os.scandir(directories.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
                elif entry.is_file(follow_symlinks=False) and entry.name not in _PLACEHOLDERS:
                    yield entry.path
