"""The guide about devices."""

import re
import signal
import subprocess

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import wait_for_name
from tests.guides.terminal import Terminal
from tests.toolkit.device import bring_up_device
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.mesh_file import apply
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def scan(screen, folder):
    """Read a QR code of half blocks, white on black, with zbar."""
    lines = re.findall(r"\x1b\[97;40m(.*)\x1b\[0m", screen)
    rows = [bytes(255 * (cell in lit) for cell in line for _ in range(4)) for line in lines for lit in ("█▀", "█▄")]
    picture = folder / "code.pgm"
    picture.write_bytes(b"P5 %d %d 255\n" % (len(rows[0]), 4 * len(rows)) + b"".join(4 * row for row in rows))
    assert len(lines[0]) <= 80
    return subprocess.run(["zbarimg", "-q", "--raw", picture], capture_output=True, text=True, check=True).stdout


@follows("docs/guides/devices.md", "Add a device", "Restrict a device", "List and remove")
def test_devices(guide, mesh, hosts, tmp_path):
    require("resolvconf", "zbarimg")
    (host1, host2), laptop, phone = mesh, hosts["laptop"], hosts["host3"]
    host2.add_container("grafana")
    host2.add_container("web")
    for name in ("grafana", "web"):
        wait_for_name(host1, name)
    apply(host1, guide.file())
    for machine in (laptop, phone):
        machine.run("resolvconf", "-u")
    with ssh_server(host1, client=laptop):
        guide.run("device add")
    assert laptop.run("stat", "-c%a", f"{HOME}/mesh.conf").stdout == "600\n"
    # Each command of a guide has a terminal of its own, whose end would take wireguard-go along.
    hangup = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        guide.run("ping")
    finally:
        signal.signal(signal.SIGHUP, hangup)
    bring_up_device(phone, scan(guide.run("add phone"), tmp_path))
    assert phone.answers("web")
    assert not phone.answers("grafana")
    with Terminal(host1, "stty cols 60; weavemesh device add tablet") as narrow:
        assert "PrivateKey" in narrow.wait_for("too narrow")
    guide.run()
