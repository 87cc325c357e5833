"""The units that wait for the agent's service start only on a protected host, however slow it is."""

import sys

import pytest

from tests.toolkit.agent import share_secret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

# The boot's delay is over at once, as on a very slow host. The agent dies when it tells systemd that it is ready.
SLOW_AGENT = """
import os, runpy
from weavemesh.agent import boot_gate, foreground
boot_gate.BOOT_DELAY_S_MAX = 0
foreground._StartReporter.notify = lambda _, state: "READY=1" in state and os._exit(42)
runpy.run_module("weavemesh", run_name="__main__")
"""


def test_a_host_that_waits_for_others_is_protected_before_the_boot_continues(lab):
    (host,) = lab.lan("host")
    share_secret(host)
    arguments = "up", "--foreground", "--route=172.20.0.0/16=gateway", "192.0.2.77", "192.0.2.78"
    assert host.run(sys.executable, "-c", SLOW_AGENT, *arguments, check=False, timeout_s=500).returncode == 42
    assert {"weavemesh-guard", "weavemesh-pods"} <= {*host.nft("list tables").split()}
    assert {"10.32.0.0/12", "172.20.0.0/16"} <= {*host.ip("route", "show", "type", "unreachable").split()}
    assert "wm0" not in host.ip("link")
