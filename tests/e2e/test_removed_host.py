"""A host that was removed on purpose is no failure while it still owns addresses."""

import pytest

from tests.toolkit.agent import start_mesh
from tests.toolkit.lab import wait_until

pytestmark = pytest.mark.root


def test_status_and_check_agree_that_all_is_well(pair):
    one, other = pair
    start_mesh(one, other)
    name = other.status()["agent"]["name"]
    other.add_pod("pod1")
    other.weavemesh("stop")
    wait_until(lambda: one.weavemesh("rmpeer", name, check=False).returncode == 0, seconds=60, what="the removal")
    status = one.weavemesh("status", "--details").stdout
    assert "all is well" in status and "1 removed" in status and "dropped" not in status
    assert "container on other" not in one.weavemesh("check").stdout
