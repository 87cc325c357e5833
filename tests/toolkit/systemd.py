"""A machine of the lab whose process 1 is systemd. Its only services are those of weavemesh, which are not enabled."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.toolkit.lab import BIN, PRIVATE_FOLDERS, PROJECT, Lab, Machine, wait_until

OPTIONS_FILE = "/etc/weavemesh/options"
LOG = "/run/weavemesh.log"
_PROGRAM = Path("/lib/systemd/systemd")

_BOOT = r"""
cgroup=$1 source=$2 bin=$3 log=$4 systemd=$5 prepare=$6
units=/etc/systemd/system
mount -t tmpfs wm /etc/systemd
mkdir -p $units/weavemesh.service.d /run/wm-private/generators
for target in sysinit basic multi-user network-pre; do
    printf '[Unit]\nDefaultDependencies=no\n' >$units/$target.target
done
for name in weavemesh weavemesh-guard weavemesh-guard-shutdown; do
    sed "s|/opt/weavemesh/bin|$bin|" "$source/$name.service" >$units/$name.service
done
mkdir $units/nftables.service.d
sed "s|/opt/weavemesh/bin|$bin|" "$source/weavemesh-guard.conf" >$units/nftables.service.d/weavemesh-guard.conf
# Python and the project may be in a home folder or in /tmp, and there is no journal.
printf '[Service]\nProtectHome=read-only\nPrivateTmp=no\nStandardOutput=append:%s\n' "$log" \
    >$units/weavemesh.service.d/lab.conf
# systemd must not change the settings of the real host, nor write to its console.
mount --bind /proc/sys /proc/sys; mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,ro /proc/sys
if [ -e /dev/console ]; then mount --bind /dev/null /dev/console; fi
rm -f /etc/hostname
ip link set lo up
eval "$prepare"
echo 0 >"$cgroup/cgroup.procs"
exec unshare --cgroup sh -ec '
    mount -t tmpfs wm /sys/fs/cgroup; mount -t cgroup2 wm /sys/fs/cgroup; mount --make-rshared /
    : >/run/wm-private/ready
    exec env -i container=wm SYSTEMD_UNIT_PATH=/run/systemd/transient:$1 \
        SYSTEMD_GENERATOR_PATH=/run/wm-private/generators \
        $0 --unit=multi-user.target --log-target=null --show-status=no' $systemd $units
"""


@contextmanager
def systemd_machine(name: str, *, prepare: str = "") -> Iterator[Machine]:
    """The machine, in a control group of its own. Skips the test if that is not possible.

    The script `prepare` runs before the boot.
    """
    if not _PROGRAM.exists():
        pytest.skip("needs systemd")
    with control_group() as cgroup, Lab() as lab:
        arguments = (cgroup, PROJECT / "deploy/systemd", BIN, LOG, _PROGRAM, prepare)
        machine = lab.machine(name, folders=PRIVATE_FOLDERS + _BOOT, arguments=list(map(str, arguments)))
        wait_until(lambda: _has_booted(machine), what="boot")
        yield machine


@contextmanager
def control_group() -> Iterator[Path]:
    """A new control group for a systemd, which must have ended at the end. Skips the test if that is not possible."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    root = next((mount[1] for mount in mounts if mount[2] == "cgroup2" and os.access(mount[1], os.W_OK)), None)
    if root is None:
        pytest.skip("needs control groups of version 2 that can be changed")
    own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
    cgroup = Path(tempfile.mkdtemp(prefix="wm", dir=root + own))
    try:
        yield cgroup
    finally:
        wait_until(lambda: _remove(cgroup), what="the end of the machine's processes")


def shown(machine: Machine, name: str, *, unit: str = "weavemesh") -> str:
    """A property of a service."""
    return machine.run("systemctl", "show", "--value", "-p", name, unit).stdout.strip()


def _has_booted(machine: Machine) -> bool:
    return machine.run("systemctl", "is-system-running", check=False).stdout.strip() in ("running", "degraded")


def _remove(cgroup: Path) -> bool:
    for folder, _, _ in os.walk(cgroup, topdown=False):
        with suppress(OSError):
            Path(folder).rmdir()
    return not cgroup.exists()
