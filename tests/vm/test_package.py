"""The Debian package is installed, started, upgraded, removed and purged on a machine with systemd."""

import subprocess
from pathlib import Path

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.vm.guest import Guest

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

PROJECT = Path(__file__).resolve().parents[2]
POD = str(PROJECT / "deploy" / "vagrant" / "pod.sh")
INSTALL_S = 150.0
"""With the restart of the agent, it takes more than ten seconds on an idle machine."""
EXPOSURE_MAX = 40
"""The exposure by `systemd-analyze security`, in tenths. Without a filter of system calls, it is 50."""


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    built = subprocess.run(
        [PROJECT / "deploy/debian/build.sh", tmp_path_factory.mktemp("deb")], capture_output=True, text=True, check=True
    )
    return Path(built.stdout.splitlines()[-1])


@pytest.fixture
def guest(kernel):
    """A new machine. What is installed there disappears with it."""
    with Guest(kernel, systemd=True) as guest:
        yield guest


def is_healthy(guest):
    return guest.run("weavemesh", "status", check=False).returncode == 0


def main_pid(guest):
    return guest.run("systemctl", "show", "-P", "MainPID", "weavemesh").stdout.strip()


def test_install_upgrade_remove_and_purge(guest, package):
    guest.run("cp", str(package), "/run/weavemesh.deb")
    guest.run("dpkg", "-i", "/run/weavemesh.deb", timeout_s=INSTALL_S)
    assert "rotate" in guest.run("zcat", "/usr/share/man/man8/weavemesh.8.gz").stdout

    guest.run("weavemesh", "secret", "--write")
    guest.run("weavemesh", "cni", "install")
    guest.run("systemctl", "enable", "--now", "weavemesh")
    wait_until(lambda: is_healthy(guest), seconds=20, what="the status to be good")
    assert "wireguard" in guest.run("ip", "-d", "link", "show", "wm0").stdout
    before = main_pid(guest)
    confined = guest.run("grep", "-E", "^(Seccomp|NoNewPrivs):", f"/proc/{before}/status").stdout
    assert confined.split() == ["NoNewPrivs:", "1", "Seccomp:", "2"]

    guest.run("systemctl", "is-active", "weavemesh-guard-shutdown")
    # This enables the guard's unit too, with a link that the package does not own.
    guest.run("weavemesh", "up", "--enable", timeout_s=INSTALL_S)
    assert guest.run("find", "/etc/systemd/system", "-type", "f", "-name", "weavemesh*").stdout == ""
    before = main_pid(guest)

    address = guest.run(POD, "add", "pod1").stdout.strip()
    ping = guest.start("ping", "-n", "-i0.05", "-c200", address)
    guest.run("dpkg", "-i", "/run/weavemesh.deb", timeout_s=INSTALL_S)
    assert main_pid(guest) != before, "an upgrade restarts the agent"
    assert " 0% packet loss" in ping.wait().stdout
    wait_until(lambda: is_healthy(guest), seconds=20, what="the status to be good again")

    guest.run("dpkg", "--remove", "weavemesh")
    assert guest.run("ip", "link", "show", "wm0", check=False).returncode != 0
    assert guest.run("ip", "route", "show", "table", "all", "proto", "87").stdout == ""
    assert guest.run("find", "/etc/systemd", "/usr/lib/systemd", "/opt", "-name", "weavemesh-guard*").stdout == ""
    assert guest.run("systemctl", "list-units", "--no-legend", "weavemesh*").stdout == ""
    guest.run("test", "-f", "/var/lib/weavemesh/identity.key")
    guest.run("dpkg", "--purge", "weavemesh")
    left = "ls -d /var/lib/weavemesh /etc/weavemesh /opt/weavemesh /usr/bin/weavemesh /run/weavemesh/*.sock"
    assert guest.run("sh", "-c", left, check=False).stdout == ""


def test_the_unit_restricts_the_service():
    """By the rating of systemd itself."""
    unit = str(PROJECT / "deploy/systemd/weavemesh.service")
    rating = subprocess.run(
        ["systemd-analyze", "security", "--offline=yes", "--no-pager", f"--threshold={EXPOSURE_MAX}", unit],
        capture_output=True,
        text=True,
        check=False,
    )
    assert rating.returncode == 0, rating.stdout
