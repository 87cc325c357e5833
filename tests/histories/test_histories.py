"""The one fixed history that CI runs, because starting a world takes as long as four steps.

The others are in three files, so that they can run at the same time. `make test-histories` runs random ones.
"""

import pytest

from tests.histories.history import check_fixed

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

STEPS = """route office host2,host3; route wide-partner host2; policy app=shop out 0; push-route host1 longer
    down-and-up host3; down host1; up host1; admit app=db app=tool host:host1; kill-alone host2 host3
    expose host1; device phone host2 internet; protect host:* role=guest app=web; new-interface host2 tun
    flush host2; kill host1; flush host1
    up host1; link-down host2 disabled; firewall host3 forward; remedy host3 forward; fill-disk host2
    remove-device phone"""


def test_packets_why_and_status_agree_with_the_model(lab):
    check_fixed(lab, STEPS)
