"""A flow from outside that began while the agent's tables were missing is cut off when they are back."""

import select
import socket

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.slow_agent import agent_pid, paused
from tests.toolkit.small_kernel import without_table_ownership

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def test_a_flow_from_outside_is_cut_off_although_conntrack_saw_its_reply_first(lab):
    host, outside = lab.lan("one", "outside")
    without_table_ownership(host)
    host.weavemesh("up", "--init")
    web, (address, _) = host.add_container("web")
    outside.ip("route", "add", address, "via", "192.0.2.1")
    client, server = (place.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) for place in (outside, web))

    def request():
        """Return the source of a request, or None if it does not arrive."""
        client.sendto(b"request", (address, 7000))
        return server.recvfrom(100)[1] if select.select([server], [], [], 2)[0] else None

    with client, server:
        server.bind((address, 7000))
        with paused(agent_pid(host)):
            host.nft("flush ruleset")
            source = request()
            host.reload_firewall()
            server.sendto(b"reply", source)
            assert request()
        wait_until(lambda: not request(), what="the end of the flow")
        server.sendto(b"late reply", source)
        assert not request()
