"""Fixed histories of policies, flushes and crashes."""

import pytest

from tests.histories.history import check_fixed

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

HISTORIES = {
    "flushes": """route office host2,host3; device laptop host1; policy app=box both 7; policy app=shop out 0
        policy role=admin out 0; admit app=db host:host1; flush host1; flush host2 stateful; stop host2; flush host2
        up host2; stop host1; flush host1 stateful; up host1; remove-policy 3; flush host2""",
    "protected hosts": """route office host2; device laptop host1; device phone host2
        protect host:host2 role=admin app=web; expose host1
        protect host:* host:host1 app=box; policy role=admin out 0; remove-policy 2; flush host2
        kill host1; flush host1; up host1; stop host2; flush host2 stateful; up host2; remove-policy 0""",
    "protected hosts that restart": """device laptop host1; protect host:* role=admin app=db; reboot host2 agent
        lose host2 revision; restart host1 --interface=wm1; kill-alone host1 host2; down-and-up host2; stop host3
        remove-policy 0; up host3; protect host:host1 nobody; invite host4; remove-device laptop""",
    "exposed hosts": """admit app=db host:host1; admit app=box app=web; expose host1; expose host2
        new-interface host1 tun; flush host1; reboot host1 dockerd; hide host1; hide host2
        kill host1; flush host1; up host1; expose host1""",
    "crashes": """admit app=box app=db; policy app=tool out 0; admit app=tool app=web; kill-alone host1 host2
        kill-alone host3 host1""",
    "boots and lost state": """route office host2; dns on; policy app=box both 0; device phone host2; reboot host1 agent
        lose host1 revision; lose host1 names; damage host2 devices; down host2; up host2
        fill-disk host2; remove-device phone; stop-and-free-disk host2""",
}
WITHOUT_PROBLEMS = ("flushes", "protected hosts", "protected hosts that restart", "exposed hosts", "crashes")


@pytest.mark.parametrize("name", HISTORIES)
def test_packets_why_and_status_agree_with_the_model(lab, name):
    check_fixed(lab, HISTORIES[name], has_problems=name not in WITHOUT_PROBLEMS)
