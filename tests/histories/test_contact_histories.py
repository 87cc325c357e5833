"""Fixed histories of hosts that lose UDP, or all contact."""

import pytest

from tests.histories.history import check_fixed

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

HISTORIES = {
    "blocked UDP": """route office host2,host3; device laptop host1; policy app=db both 7; block-udp host1
        rotate-key host1; stop host2; up host2; allow-udp host1""",
    "an ephemeral Docker host": """route office host2,host3; dns on; device laptop host1; policy app=box both 0
        policy app=web both 7; outlast-lease host1""",
    "the only permanent host is cut off": """route office host2; dns on; device phone host2 internet
        policy app=db in 2; outlast-leases host1""",
    "the agent of an ephemeral host is stopped": """route office host2; policy app=db both 7; stop-ephemeral host2
        link-down host2 disabled""",
    "lossy UDP": "route office host2,host3; lose-udp host2; rotate-key host2; stop host1; up host1; allow-udp host2",
}


@pytest.mark.parametrize("name", HISTORIES)
def test_packets_why_and_status_agree_with_the_model(lab, name):
    check_fixed(lab, HISTORIES[name])
