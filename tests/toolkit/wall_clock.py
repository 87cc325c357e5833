"""Sets the wall clock that the agent of a machine sees. The kernel has no namespace for this clock."""

from pathlib import Path

from tests.toolkit.lab import Machine

_HOOK = """
import pathlib, time
real, error = time.time, pathlib.Path(__file__).with_name("error")
time.time = lambda: real() + float(error.read_text())
"""


class WallClock:
    """Create it before the agent starts."""

    def __init__(self, machine: Machine, folder: Path) -> None:
        self.folder = folder / f"clock-of-{machine.name}"
        """It must be in the PYTHONPATH of the machine."""
        self.folder.mkdir()
        (self.folder / "sitecustomize.py").write_text(_HOOK)
        self.set(ahead_s=0)
        machine.environment["PYTHONPATH"] = str(self.folder)

    def set(self, *, ahead_s: float) -> None:
        (self.folder / "next").write_text(str(ahead_s))
        (self.folder / "next").replace(self.folder / "error")
