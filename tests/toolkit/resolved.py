"""Runs systemd-resolved on a machine of the lab.

Debian's package is only unpacked: its installation would replace the resolver of the real host.
"""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.toolkit.cache import locked_cache
from tests.toolkit.lab import Machine, running, wait_until

_PROGRAM = "lib/systemd/systemd-resolved"
_PREPARE = """
echo systemd-resolve:x:990:990::/:/bin/false >>/etc/passwd; echo systemd-resolve:x:990: >>/etc/group
mkdir -p /run/dbus /etc/dbus-1/system.d
cp "$1"/usr/share/dbus-1/system.d/org.freedesktop.resolve1.conf /etc/dbus-1/system.d/
install -d -o 990 -g 990 /run/systemd/resolve
"""


def unpack() -> Path:
    """The root of the package's files. Skips the test if they cannot be had."""
    if shutil.which("dbus-daemon") is None or not Path("/lib/systemd/systemd").exists():
        pytest.skip("needs systemd and dbus-daemon")
    if Path("/", _PROGRAM).exists():
        return Path("/")
    # The program needs the library of its own version.
    script = "apt-get download systemd-resolved libsystemd-shared; for file in *.deb; do dpkg-deb -x $file root; done"
    with locked_cache("systemd-resolved") as cache:
        root = cache / "systemd-resolved"
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=cache) as work:
                if subprocess.run(["sh", "-ec", script], cwd=work, capture_output=True, check=False).returncode != 0:
                    pytest.skip("needs systemd-resolved, or apt-get to download it")
                Path(work, "root").rename(root)
    return root


@contextmanager
def prepared(machine: Machine) -> Iterator[None]:
    """During the block, the machine has D-Bus and resolvectl."""
    root = unpack()
    machine.run("sh", "-ec", _PREPARE, "sh", str(root))
    libraries = ":".join(str(path.parent) for path in root.glob("usr/lib/*/systemd/libsystemd-shared-*.so"))
    for name, place in {"resolvectl": "bin/resolvectl", "systemd-resolved": _PROGRAM}.items():
        program = next(path for path in (root / "usr" / place, root / place) if path.exists())
        machine.write_file(
            f"/run/bin/{name}", f'#!/bin/sh\nLD_LIBRARY_PATH={libraries} exec {program} "$@"\n', mode=0o755
        )
    machine.environment["PATH"] = f"/run/bin:{machine.run('printenv', 'PATH').stdout.strip()}"
    with running(machine.start("dbus-daemon", "--system", "--nofork", "--nopidfile")):
        wait_until(
            lambda: machine.run("test", "-S", "/run/dbus/system_bus_socket", check=False).returncode == 0, what="D-Bus"
        )
        yield


@contextmanager
def resolved(machine: Machine, *settings: str) -> Iterator[None]:
    """systemd-resolved runs during the block, with these lines in its configuration."""
    machine.write_file(
        "/etc/systemd/resolved.conf", "\n".join(("[Resolve]", "FallbackDNS=", *settings, "")), mode=0o644
    )
    with running(machine.start("systemd-resolved")):
        wait_until(lambda: machine.run("resolvectl", "status", check=False).returncode == 0, what="systemd-resolved")
        yield
