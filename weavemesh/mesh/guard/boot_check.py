"""Reports if the guard did not protect this boot, or will not protect the next one."""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.linux import systemd
from weavemesh.mesh.guard import boot_record, codes, loader_file
from weavemesh.mesh.guard.boot_record import Word

UNIT: Final = "weavemesh-guard.service"


def stop_unit() -> None:
    """Make the service's next start run the loader again, because its record is being deleted. This call blocks."""
    with suppress(UserError):
        if (unit := systemd.Unit.named(UNIT)) is not None:
            unit.stop()


class BootCheck:
    """Compares what the loader has recorded with what it should have done."""

    def __init__(self, run_dir: Path, *, follows_boot: bool, has_table: bool) -> None:
        """Call this before the agent installs the table. `follows_boot` marks a member's first agent in a boot."""
        self._run_dir = run_dir
        # The quadlet's container has control groups of its own, so it names its unit in a variable.
        is_service = "weavemesh.service" in (systemd.service_of(os.getpid()), os.environ.get("PODMAN_SYSTEMD_UNIT"))
        is_expected = is_service and follows_boot
        word = boot_record.at_start(boot_record.read(run_dir), is_expected=is_expected, has_table=has_table)
        boot_record.write(run_dir, word)
        # An agent in a container has no `systemctl`.
        self._is_unit_in_doubt = is_service and shutil.which("systemctl") is not None
        self._lacks_unit = self._runs_other_program = False
        self.notes: tuple[str, ...] = ()
        """What `problems` last found about the next boot."""

    async def problems(self) -> tuple[Problem, ...]:
        if self._is_unit_in_doubt:
            await asyncio.to_thread(self._look_at_unit)
        if self._runs_other_program:
            return (_without_loader(),)
        if boot_record.read(self._run_dir) is not Word.FAILED:
            return ()
        sentence = codes.UNPROTECTED_BOOT
        if self._lacks_unit and loader_file.find() is None:
            remedy = f"{loader_file.REMEDY} and `systemctl restart {UNIT}`"
            sentence += "; its loader is missing, as after an installation without a C compiler"
        elif self._lacks_unit:
            remedy = f"run `systemctl unmask {UNIT}`, `weavemesh up --enable` and `systemctl restart {UNIT}`"
        else:
            remedy = f"see `journalctl -b -u {UNIT}`, and then run `systemctl restart {UNIT}`"
        return (codes.BOOT_GUARD_FAILED(sentence, remedy=remedy),)

    def _look_at_unit(self) -> None:
        unit = systemd.Unit.named(UNIT)
        self._lacks_unit = unit is None
        self._runs_other_program = unit is not None and loader_file.NAME not in " ".join(unit.command)
        if unit is None or not (unit.is_started or unit.is_enabled or unit.has_failed):
            advice = "`weavemesh up --enable` installs it"
            if loader_file.find() is None:
                advice = f"its loader is missing, so {loader_file.REMEDY}"
            self.notes = (f"{UNIT} does not protect this host while it boots; {advice}",)
        else:
            self.notes = ()
        self._is_unit_in_doubt = self._runs_other_program or bool(self.notes)


def _without_loader() -> Problem:
    install = "run `weavemesh up --enable`" if loader_file.find() else loader_file.REMEDY
    return codes.BOOT_GUARD_FAILED(
        f"{UNIT} does not run the guard's loader, so packets can leave unencrypted while this host boots",
        remedy=f"run `rm /etc/systemd/system/{UNIT}`; then {install} and `systemctl restart {UNIT}`",
    )
