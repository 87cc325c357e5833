"""Runs Debian 13's firewalld 2 on a machine of the lab, in place of the installed version."""

import shlex

from tests.toolkit.debian_packages import command_of, unpacked
from tests.toolkit.skips import require

_PACKAGE, _SUITE = "firewalld", "trixie"
# The programs are mounted over the installed ones, so that every process finds them whatever its PATH.
_INSTALL = """
mkdir /run/wm-firewalld
for program in sbin/firewalld bin/firewall-cmd bin/firewall-offline-cmd; do
    wrapper=/run/wm-firewalld/${program#*/}
    printf '#!/bin/sh\\nexec %s "$@"\\n' "$2 '$1/usr/$program'" >$wrapper
    chmod 755 $wrapper
    mount --bind $wrapper /usr/$program
done
mount --bind "$1/usr/lib/firewalld" /usr/lib/firewalld
rm -rf /etc/firewalld; cp -a "$1/etc/firewalld" /etc/
"""
START = """
mkdir -p /run/dbus
dbus-daemon --system --fork --nopidfile
firewalld --nofork --nopid --log-target=console </dev/null >/run/firewalld.log 2>&1 &
until firewall-cmd --state; do kill -0 $! || { cat /run/firewalld.log; exit 1; }; sleep 0.2; done
"""
"""A script that starts the system bus and firewalld, and waits until it runs. Both end with the machine."""


def install_firewalld(machine):
    """Replace the machine's firewalld, its commands and its configuration. Nothing is started."""
    require("firewalld", "dbus-daemon")
    root = unpacked(_PACKAGE, _SUITE)
    (typelibs,) = root.glob("usr/lib/*-linux-gnu/girepository-1.0")
    python = command_of("usr/bin/python3", package=_PACKAGE, suite=_SUITE)
    command = shlex.join(["env", f"GI_TYPELIB_PATH={typelibs}", *python, "-I"])
    machine.run("sh", "-ec", _INSTALL, "sh", str(root), command)


def start_firewalld(machine):
    """Install and start firewalld with Debian's defaults: the zone `public`, in which only ssh is open."""
    install_firewalld(machine)
    machine.run("sh", "-ec", START, timeout_s=300)
