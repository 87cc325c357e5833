"""The fixed histories. `make test-histories` runs random ones."""

import pytest

from tests.histories.history import history_in

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

IN_CI = "a little of everything"
"""One history, because starting a world takes as long as four steps."""
HISTORIES = {
    IN_CI: """route office host2,host3; route wide-partner host2; policy app=shop out 0; push-route host1 longer
        down-and-up host3; down host1; up host1; admit app=db app=tool host:host1; kill-alone host2 host3
        expose host1; device phone host2 internet; protect host:* role=guest app=web; new-interface host2 tun
        flush host2; kill host1; flush host1
        up host1; link-down host2 disabled; firewall host3 forward; remedy host3 forward; fill-disk host2
        remove-device phone""",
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
    "pushed routes": """push-route host1 longer; route office host2; route partner host3; dns on; device laptop host1
        withdraw-route host1; push-route host1 equal; flush host1; withdraw-route host1; stop host1
        push-route host1 longer; flush host1; up host1; withdraw-route host1; push-route host1 mesh; stop host1""",
    "new interfaces": """route office host2; new-interface host1 veth; flush host1; remove-interface host1; stop host2
        new-interface host2 veth; up host2; restart host2 --mtu=1300; remove-interface host2; reboot host1 agent
        new-interface host1 tun""",
    "exposed hosts": """admit app=db host:host1; admit app=box app=web; expose host1; expose host2
        new-interface host1 tun; flush host1; reboot host1 dockerd; hide host1; hide host2
        kill host1; flush host1; up host1; expose host1""",
    "crashes": """admit app=box app=db; policy app=tool out 0; admit app=tool app=web; kill-alone host1 host2
        kill-alone host3 host1""",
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
    "boots and lost state": """route office host2; dns on; policy app=box both 0; device phone host2; reboot host1 agent
        lose host1 revision; lose host1 names; damage host2 devices; down host2; up host2
        fill-disk host2; remove-device phone; stop-and-free-disk host2""",
    "blocked UDP": """route office host2,host3; device laptop host1; policy app=db both 7; block-udp host1
        rotate-key host1; stop host2; up host2; allow-udp host1""",
    "a VPN client beside an unrouted LAN": "exit-node host3; route office host2; link-down host2 disabled",
    "an ephemeral Docker host": """route office host2,host3; dns on; device laptop host1; policy app=box both 0
        policy app=web both 7; outlast-lease host1""",
    "the only permanent host is cut off": """route office host2; dns on; device phone host2 internet
        policy app=db in 2; outlast-leases host1""",
    "the agent of an ephemeral host is stopped": """route office host2; policy app=db both 7; stop-ephemeral host2
        link-down host2 disabled""",
    "lossy UDP": "route office host2,host3; lose-udp host2; rotate-key host2; stop host1; up host1; allow-udp host2",
}


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.long] * (name != IN_CI)) for name in HISTORIES])
def test_packets_why_and_status_agree_with_the_model(lab, name):
    with history_in(lab, seed=1) as history:
        for text in HISTORIES[name].replace("\n", ";").split(";"):
            history.perform(text.strip())
    counts = history.laws.counts
    assert counts["blocked"] and counts["forbidden"] and counts["reports"] and counts["explained"] > counts["unknown"]
