"""Tells which paths the agent cannot use when a systemd service or a container runs it."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, Self

from msgspec import Struct

_HOMES: Final = ("/home", "/root", "/run/user")
_TEMPORARY: Final = ("/tmp", "/var/tmp")
_LINKS_MAX: Final = 40
"""The kernel follows at most this many symbolic links in a path (path_resolution(7))."""


class Sandbox(Struct, frozen=True, kw_only=True):
    """The file system as a service sees it."""

    hidden: tuple[str, ...] = ()
    mounted: tuple[str, ...] = ()
    """Paths that are visible even inside a hidden directory."""
    writable: tuple[str, ...] = ("/",)

    @classmethod
    def of_unit(cls, settings: Mapping[str, str]) -> Self:
        """Return the sandbox of a unit with these settings of systemd.exec(5), as `systemctl show` prints them."""

        def paths(name: str) -> list[str]:
            return [word.lstrip("-+") for word in settings.get(name, "").split()]

        def destinations(name: str) -> list[str]:
            # A bind mount is shown as SOURCE:DESTINATION:OPTIONS.
            return [word.split(":")[:2][-1] for word in paths(name)]

        hidden = paths("InaccessiblePaths")
        if settings.get("ProtectHome") in ("yes", "tmpfs"):
            hidden += _HOMES
        if settings.get("PrivateTmp", "no") != "no":
            hidden += _TEMPORARY
        writable = ["/"]
        if settings.get("ProtectSystem") == "strict":
            writable = [*paths("ReadWritePaths"), *destinations("BindPaths"), "/dev"]
            writable += (f"/var/lib/{name}" for name in paths("StateDirectory"))
            writable += (f"/run/{name}" for name in paths("RuntimeDirectory"))
        mounted = (*destinations("BindPaths"), *destinations("BindReadOnlyPaths"))
        return cls(hidden=tuple(hidden), mounted=mounted, writable=tuple(writable))

    def hides(self, path: Path) -> str | None:
        """Return the hidden directory in which `path` lies, or through which its symbolic links lead."""
        for step in _steps(Path("/", path)):
            if not any(step.is_relative_to(mount) or Path(mount).is_relative_to(step) for mount in self.mounted):
                for directory in self.hidden:
                    if step.is_relative_to(directory):
                        return directory
        return None

    def can_write(self, path: Path) -> bool:
        """Return whether the service can write to the host's directory `path`. A private /tmp does not count."""
        real = Path(os.path.realpath(path))
        return not self.hides(path) and any(
            real.is_relative_to(os.path.realpath(directory)) for directory in self.writable
        )


STANDARD: Final = Sandbox(hidden=(*_HOMES, *_TEMPORARY))
"""What weavemesh's own unit hides, for a host on which it is not installed yet."""
CONTAINER: Final = Sandbox(hidden=(*_HOMES[:2], *_TEMPORARY, "/folder"))
"""What the agent's container lacks. /folder is the working directory in the container of a command."""


def _steps(path: Path) -> Iterator[Path]:
    """Yield each path that the kernel visits to open `path`."""
    here, rest, links = Path("/"), list(path.parts[1:]), 0
    while rest and links <= _LINKS_MAX:
        step = Path(os.path.normpath(here / rest.pop(0)))
        yield step
        if os.path.islink(step):
            rest[:0] = Path(os.readlink(step)).parts
            links += 1
        else:
            here = step
