"""The guide about devices."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import wait_for_name
from tests.guides.terminal import Terminal, outliving_terminals
from tests.toolkit.device import bring_up_device, scan
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.mesh_file import apply
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@follows(
    "docs/guides/devices.md",
    "Add a device",
    "Restrict a device",
    "Change a device, or let it expire",
    "List and remove",
)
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
    with outliving_terminals():
        guide.run("ping")
    bring_up_device(phone, scan(guide.run("add phone"), tmp_path))
    assert phone.answers("web")
    assert not phone.answers("grafana")
    with Terminal(host1, "stty cols 60; weavemesh device add tablet") as narrow:
        assert "PrivateKey" in narrow.wait_for("too narrow")
    guide.run()
