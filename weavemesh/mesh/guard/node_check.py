"""Reports if the guard did not protect this boot of a Kubernetes node, or will not protect the next one.

The agent's container sees neither /etc nor systemd. So the init container that installs the unit leaves a report in a
volume of the pod (`weavemesh.kube.boot_unit`). A pod without that container also lacks the volume.
"""

from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.mesh.guard import boot_record, codes
from weavemesh.mesh.guard.boot_record import Word

UNIT: Final = "weavemesh-node-guard.service"
REPORT: Final = Path("/run/boot-guard/report.json")
_UNGUARDED: Final = "packets can leave unencrypted between a boot and the agent's start"


class Report(Struct, frozen=True, kw_only=True):
    has_systemd: bool = True
    was_installed: bool = False
    """True if the unit was there before this pod started."""
    failure: str = ""
    """Why the unit could not be installed."""
    ports: tuple[int, ...] = ()
    """The TCP ports in the configuration of the kubelet and the container runtime."""


def read_report() -> Report | None:
    """Return the init container's report, or None if the DaemonSet leaves the boot guard out."""
    if not REPORT.parent.is_dir():
        return None
    try:
        return msgspec.json.decode(REPORT.read_bytes(), type=Report)
    except (OSError, msgspec.DecodeError):
        return Report(failure="the container boot-guard has left no report; see its log")


class NodeBootCheck:
    """Compares what the loader has recorded with what the init container has found."""

    def __init__(self, run_dir: Path, *, report: Report | None, follows_boot: bool, has_table: bool) -> None:
        """Call this before the agent installs the table. `follows_boot` marks a member's first agent in a boot."""
        self._run_dir, self._report = run_dir, report
        is_expected = follows_boot and report is not None and report.has_systemd and report.was_installed
        word = boot_record.at_start(boot_record.read(run_dir), is_expected=is_expected, has_table=has_table)
        boot_record.write(run_dir, word)
        self.notes: tuple[str, ...] = ()
        """A missing guard is no problem if the operator has chosen that, or can do nothing about it."""
        if report is None:
            self.notes = (f"the DaemonSet leaves the boot guard out, so {_UNGUARDED}",)
        elif not report.has_systemd:
            self.notes = (f"this node has no systemd to load the boot guard, so {_UNGUARDED}",)

    async def problems(self) -> tuple[Problem, ...]:
        if self._report is None or not self._report.has_systemd:
            return ()
        if self._report.failure:
            sentence = f"the boot guard could not be installed ({self._report.failure}), so {_UNGUARDED}"
            remedy = (
                "fix that and delete the agent's pod; or do without the boot guard, with --no-boot-guard of "
                "`weavemesh manifest` or Helm's bootGuard=false"
            )
        elif boot_record.read(self._run_dir) is Word.FAILED:
            sentence = codes.UNPROTECTED_BOOT
            remedy = (
                f"on the node, see `journalctl -b -u {UNIT}`, and then run `systemctl daemon-reload` and "
                f"`systemctl restart {UNIT}`"
            )
        else:
            return ()
        return (codes.BOOT_GUARD_FAILED(sentence, remedy=remedy),)
