"""The options file, the CNI configuration and the stored guard of a release keep working."""

import json
import sys

import pytest

from tests.released import configured_host, state
from tests.released.messages import differences
from tests.released.record import FOLDER
from tests.toolkit.lab import BIN
from tests.toolkit.leaks import COUNTING, leaves

pytestmark = [pytest.mark.root, pytest.mark.slow]


@pytest.mark.parametrize("folder", sorted(FOLDER.glob("*/configured-host")), ids=lambda path: path.parent.name)
def test_a_host_continues_with_the_stored_options_of_a_release(lab, folder):
    host = configured_host.start(lab, folder)
    assert not differences(json.loads((folder / "seen.json").read_text()), configured_host.view(host))
    assert " mtu 1380 " in host.ip("link", "show", "wm0")
    assert "removed /etc/cni/net.d/10-weavemesh.conflist" in host.weavemesh("cni", "uninstall").stdout


@pytest.mark.parametrize("release", sorted(path.parents[2].name for path in FOLDER.glob("*/state/one/guard")))
@pytest.mark.parametrize("unit", ["old", "new"])
def test_the_stored_guard_of_a_release_protects_the_first_boot_after_an_upgrade(lab, release, unit):
    one, _ = state.hosts(lab)
    one.ip("route", "add", "default", "via", "192.0.2.2")
    one.nft(COUNTING)
    state.restore(FOLDER / release / "state", one)
    protected = ("10.48.200.9", "198.51.100.9")
    assert all(leaves(one, address) for address in protected)
    if unit == "old":
        one.run(sys.executable, "-m", "weavemesh.mesh.guard.boot")
    else:
        one.run(sys.executable, "-m", "weavemesh.mesh.guard.upgrade")
        one.run(str(BIN / "weavemesh-guard"), "load")
    assert not any(leaves(one, address) for address in protected)
    assert leaves(one, "203.0.113.9")
