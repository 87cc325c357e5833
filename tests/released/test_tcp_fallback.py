"""A host whose UDP is blocked shares a mesh with release 0.3.0, which knows nothing of streams."""

import pytest

from tests.toolkit.agent import log_lines, path_of, wait_for_only, wait_until_connected
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab, block_udp

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.3.0"], indirect=True)
def test_an_old_host_is_reached_through_a_new_relay_and_gets_no_stream(lab, old_source):
    nats = NatLab(lab)
    old, site = nats.equip(nats.internet.public("old")), nats.internet.site("firewall", "port-restricted")
    office = nats.equip(nats.internet.host("office", site))
    old.environment["PYTHONPATH"] = str(old_source)
    block_udp(site.router)
    nats.up(nats.hub)
    nats.up(old)
    nats.up(office, "--expect-tcp", nats.internet.address(old))
    wait_until_connected(old.add_pod("pod"), office.add_pod("pod"))
    wait_for_only("versions-apart", nats.hub, old, office)
    assert old.status()["agent"]["version"] == "0.3.0" and path_of(old, office) == ("hub", "live")
    assert "packets go directly" in old.weavemesh("why", "hub", "office").stdout

    nats.hub.weavemesh("stop")
    wait_until(
        lambda: "0.4.0 and later can use TCP" in office.weavemesh("status", check=False).stdout, what="the cause"
    )
    assert not [line for line in log_lines(old) if "event=link-refused" in line or "violated" in line]
