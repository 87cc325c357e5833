"""Errors that a user can fix. Each says what is wrong and what to do about it.

Bugs are reported with assertions instead. `gossip`, `ipam_crdt` and the control links
(`weavemesh.mesh.control.transport.failure`) have their own errors for misbehaving peers.
"""

import os
import shlex
import sys

from msgspec.structs import replace

from weavemesh.base import codes
from weavemesh.base.problem import Code, Problem


class UserError(Exception):
    """An error with a remedy. The command line prints it as `weavemesh: <sentence>; <remedy>`."""

    def __init__(
        self,
        sentence: str,
        *,
        remedy: str,
        code: Code | None = None,
        subject: str = "",
        exit_status: int = 1,
        is_permanent: bool = False,
    ) -> None:
        """Create the error. Pass a specific `code` if the error can persist and so appear in the status."""
        super().__init__(sentence, remedy)
        code = code or (codes.WRONG_USAGE if exit_status == 2 else codes.REFUSED)
        self.problem = code(sentence, remedy=remedy, subject=subject)
        self.exit_status = exit_status
        """Exit status of the command: 1 for a failure, 2 for a usage error."""
        self.is_permanent = is_permanent
        """True if the error needs manual intervention, so that systemd should not restart the agent."""

    @staticmethod
    def of(problem: Problem, *, exit_status: int = 1) -> "UserError":
        """Return a UserError that wraps `problem`."""
        error = UserError(problem.sentence, remedy=problem.remedy, exit_status=exit_status)
        error.problem = problem
        return error

    def extend_remedy(self, more: str) -> None:
        """Append text to the remedy, for advice that only the caller can give."""
        self.problem = replace(self.problem, remedy=self.remedy + more)

    @property
    def sentence(self) -> str:
        return self.problem.sentence

    @property
    def remedy(self) -> str:
        return self.problem.remedy

    @property
    def is_disk_full(self) -> bool:
        return self.problem.code == codes.DISK_FULL.name

    def __str__(self) -> str:
        return str(self.problem)


def permission_remedy() -> str:
    """Return the remedy for a permission error, which depends on whether the process runs as root."""
    if os.geteuid() != 0:
        return "run it as root"
    return "root is restricted here: check SELinux, AppArmor, and the capabilities of the container or service"


def missing_package(package: str, *, needed_by: str) -> UserError:
    """Return a UserError that tells the user to install a Python package, which the feature `needed_by` requires."""
    return UserError(
        f"{needed_by} needs the Python package {package}, which is not installed",
        remedy=f"run `{shlex.quote(sys.executable)} -m pip install {package}`",
        code=codes.MISSING_PACKAGE,
        is_permanent=True,
    )


class NewerState(UserError):
    """Raised for a state file in the format of a later release. The file is not damaged and must be left untouched."""

    def __init__(self, path: object, reason: object, *, otherwise: str = "") -> None:
        """Create an error that tells the user to reinstall the newer release of weavemesh that wrote the file at
        `path`.

        `otherwise` is an alternative remedy for users who want to stay on this release.
        """
        if otherwise and os.path.exists(f"{path}.copy"):
            otherwise = f"remove {path}.copy, then {otherwise}"
        super().__init__(
            f"{path} was written by a newer weavemesh ({reason})",
            remedy="install that release again, or upgrade to a later one" + (f"; or {otherwise}" if otherwise else ""),
            code=codes.NEWER_STATE,
            subject=str(path),
            is_permanent=True,
        )
