"""The options file and the CNI configuration of a release keep working."""

import json

import pytest

from tests.released import configured_host
from tests.released.messages import differences
from tests.released.record import FOLDER

pytestmark = [pytest.mark.root, pytest.mark.slow]


@pytest.mark.parametrize("folder", sorted(FOLDER.glob("*/configured-host")), ids=lambda path: path.parent.name)
def test_a_host_continues_with_the_stored_options_of_a_release(lab, folder):
    host = configured_host.start(lab, folder)
    assert not differences(json.loads((folder / "seen.json").read_text()), configured_host.view(host))
    assert " mtu 1380 " in host.ip("link", "show", "wm0")
    assert "removed /etc/cni/net.d/10-weavemesh.conflist" in host.weavemesh("cni", "uninstall").stdout
