"""Puts into the wheel what is not Python: two static executables, the CNI configuration, units, manual and completion.

All other configuration is in pyproject.toml. A wheel with the executables is for one kind of machine. Where none can be
built, the wheel is made without them: `weavemesh cni install` builds the CNI executable later, and
`weavemesh up --enable` says that the boot guard's loader is missing.
"""

import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_py import build_py
from setuptools.command.install_scripts import install_scripts

PROJECT = Path(__file__).resolve().parent
VERSION = runpy.run_path(str(PROJECT / "scripts" / "version.py"))["version"]()
SHARED = (
    "deploy/cni/10-weavemesh.conflist",
    "deploy/cni/build.sh",
    "deploy/systemd/weavemesh.service",
    "deploy/systemd/weavemesh-guard.service",
    "deploy/systemd/weavemesh-guard-shutdown.service",
    "deploy/systemd/weavemesh-guard.conf",
    "deploy/systemd/weavemesh-node-guard.service",
    "deploy/kubernetes/weavemesh.yaml",
    "deploy/kubernetes/own-node.yaml",
    "deploy/kubernetes/uninstall.yaml",
)


def build_static(source: str, *, directory: Path) -> bool:
    """Compile a C file of the project into the directory, and return whether this machine can."""
    command = ["sh", PROJECT / "deploy/cni/build.sh", directory, PROJECT / source]
    return subprocess.run(command, check=False).returncode == 0


class BuildWithExecutable(build_py):
    """Adds `weavemesh/share/` and `weavemesh/version.txt` to what is built."""

    def run(self) -> None:
        if self.editable_mode:
            (PROJECT / "weavemesh" / "version.txt").write_text(VERSION + "\n")
            super().run()
            return
        # An earlier build may have left files that are no longer in the source.
        shutil.rmtree(self.build_lib, ignore_errors=True)
        super().run()
        (Path(self.build_lib) / "weavemesh" / "version.txt").write_text(VERSION + "\n")
        share = Path(self.build_lib) / "weavemesh" / "share"
        share.mkdir(parents=True, exist_ok=True)
        for name in SHARED:
            shutil.copyfile(PROJECT / name, share / Path(name).name)
        if not build_static("weavemesh/containers/cni/shim.c", directory=share / "cni"):
            print("weavemesh: this wheel has no CNI executable: `weavemesh cni install` will build it", file=sys.stderr)


class InstallWithLoader(install_scripts):
    """Puts the boot guard's loader beside the commands, where its path does not depend on the version of Python."""

    def run(self) -> None:
        super().run()
        if not build_static("weavemesh/mesh/guard/loader.c", directory=Path(self.install_dir)):
            print("weavemesh: this wheel has no loader for the boot guard", file=sys.stderr)


class WheelForThisMachine(bdist_wheel):
    """Any Python 3, but this machine's processor: the executables are not Python."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.root_is_pure = False

    def get_tag(self) -> Any:
        return "py3", "none", super().get_tag()[2]


setup(
    version=VERSION,
    cmdclass={
        "build_py": BuildWithExecutable,
        "install_scripts": InstallWithLoader,
        "bdist_wheel": WheelForThisMachine,
    },
    data_files=[
        ("share/man/man8", ["deploy/weavemesh.8"]),
        ("share/bash-completion/completions", ["weavemesh/cli/shells/weavemesh.bash"]),
        ("share/zsh/site-functions", ["weavemesh/cli/shells/_weavemesh"]),
        ("share/fish/vendor_completions.d", ["weavemesh/cli/shells/weavemesh.fish"]),
    ],
)
