"""Fixed histories of routes, gateways and the host's own networks."""

import pytest

from tests.histories.history import check_fixed

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

HISTORIES = {
    "pushed routes": """push-route host1 longer; route office host2; route partner host3; dns on; device laptop host1
        withdraw-route host1; push-route host1 equal; flush host1; withdraw-route host1; stop host1
        push-route host1 longer; flush host1; up host1; withdraw-route host1; push-route host1 mesh; stop host1""",
    "new interfaces": """route office host2; new-interface host1 veth; flush host1; remove-interface host1; stop host2
        new-interface host2 veth; up host2; restart host2 --mtu=1300; remove-interface host2; reboot host1 agent
        new-interface host1 tun""",
    "overlapping networks": """route wide host2,host3; device laptop host1; overlap longer; remove-overlap
        route office host2,host3; overlap shorter; remove-overlap; overlap equal; remove-overlap; exit-node host1
        policy app=db both 7; invite host4; kill host2; remove-policy 0; up host2""",
    "gateways and devices": """route office host2,host3; device phone host2 internet; dns on; name printer; dns off
        link-down host2 disabled
        link-up host2; firewall host3 forward; remedy host3 forward; firewall host2 input; remedy host2 input
        flush host2; policy role=guest out 0; remove-policy 0; fill-disk host2; remove-device phone""",
    "transitions": """route wide-partner host2; policy app=shop out 0; down-and-up host3; down host1; up host1""",
    "routes in transition": """route wide-partner host2; stop host2; split-route host2,host3; up host2
        restore-alone host3; lose host1 signed-routes; lose host1 guard; restart host1 --interface=wm1
        ephemeral host2""",
    "a VPN client beside an unrouted LAN": "exit-node host3; route office host2; link-down host2 disabled",
}
WITHOUT_PROBLEMS = ("pushed routes", "new interfaces")


@pytest.mark.parametrize("name", HISTORIES)
def test_packets_why_and_status_agree_with_the_model(lab, name):
    check_fixed(lab, HISTORIES[name], has_problems=name not in WITHOUT_PROBLEMS)
