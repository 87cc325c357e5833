"""0.7.0 would leave the gate of the policies closed, so an agent removes it once its files are those of 0.7.0."""

import shutil

import pytest

from tests.toolkit.agent import kill_agent, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.policy_stream import PolicyStream

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


def install(source, target):
    """Replace the packages in place, as pip does."""
    for package in ("weavemesh", "gossip", "ipam_crdt"):
        shutil.rmtree(target / package, ignore_errors=True)
        shutil.copytree(source / package, target / package)


@pytest.mark.parametrize("old_source", ["0.7.0"], indirect=True)
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_a_downgrade_under_a_running_agent_cuts_nobody_off(pair, old_source, tmp_path, end):
    host, _ = pair
    install(PROJECT, tmp_path)
    host.environment["PYTHONPATH"] = str(tmp_path)
    host.weavemesh("up")
    stream = PolicyStream(host)
    assert host.ip("xfrm", "policy")
    with stream.checked():
        install(old_source, tmp_path)
        if end == "stop":
            host.weavemesh("stop")
        else:
            wait_until(lambda: not host.ip("xfrm", "policy"), what="the removal of the gate", seconds=90)
            kill_agent(host)
        host.weavemesh("up")
        wait_until_well(host)
    assert host.status()["agent"]["version"] == "0.7.0" and not host.ip("xfrm", "policy")
