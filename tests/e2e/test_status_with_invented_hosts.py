"""A member invents hosts. The status of an honest host stays short, and still tells the truth about honest hosts."""

import json

import pytest

from tests.toolkit.agent import logged_internal_errors, share_secret, without_ids
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import BIN, wait_until
from weavemesh.operations.status.report import UNPROVEN_FOREMOST_MAX

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HOSTS = 100
CLAIMED = "198.51.100.1"
"""The address that all invented hosts publish."""
METRICS = "import urllib.request; print(urllib.request.urlopen('http://127.0.0.1:6782/metrics').read().decode())"


@pytest.mark.long
def test_invented_hosts_hide_nothing(lab):
    one, two, three = lab.lan("one", "two", "three")
    share_secret(one, two, three)
    one.weavemesh("up", "--metrics-addr", "127.0.0.1:6782")
    two.weavemesh("up", "192.0.2.1")
    wait_until(lambda: one.status()["encryption"]["live_tunnels"] == 1, what="the tunnel")
    with inventor(three, "192.0.2.1") as member:
        member.say(f"hosts {HOSTS}")
        wait_until(lambda: sum(peer["tunnel"] == "connecting" for peer in one.status()["peers"]) > HOSTS, what="hosts")
        one.weavemesh("connect", CLAIMED, check=False)
        two.weavemesh("stop")
        wait_until(
            lambda: "two is unreachable" in without_ids(one.weavemesh("status", check=False).stdout), what="the problem"
        )
        shown = one.weavemesh("status", "--details", check=False).stdout
        report = json.loads(one.weavemesh("status", "--json", check=False).stdout)
        metrics = one.run(str(BIN / "python"), "-c", METRICS).stdout

    assert "two is unreachable" in without_ids(report["problems"][0]["sentence"])
    assert f"Verdict: {report['verdict']}" in shown
    assert f"with {sum(len(peer['links']) for peer in report['peers'] if peer['reachable'])} established" in shown
    assert all(peer["owned"] and peer["place"] and peer["public_key"] for peer in report["peers"])
    assert [target["state"] in ("retrying", "connecting") for target in report["router"]["targets"]] == [True]
    assert 'nickname="two"' in metrics
    assert metrics.count("weavemesh_peer_info{") == 1 + UNPROVEN_FOREMOST_MAX
    assert f"weavemesh_ipam_ranges {sum(len(entry['ranges']) for entry in report['ipam']['entries'])}.0" in metrics
    assert logged_internal_errors(one) == []
