"""The troubleshooting guide's advice about connections that conntrack forgets."""

import json
import socket
from contextlib import ExitStack

import pytest

from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

POLICY = "policies: {db: {for: app=db, in: [{from: app=web}]}, web: {for: app=web, in: none}}"


def test_keepalives_of_either_end_keep_an_idle_connection_allowed(host1):
    (web, _), (db, (address, _)) = map(host1.add_container, ("web", "db"))
    host1.apply_policy(POLICY)
    host1.run("sysctl", "-w", "net.netfilter.nf_conntrack_tcp_timeout_established=5")
    for container in (web, db):
        container.run("sysctl", "-w", "net.ipv4.tcp_keepalive_time=1", "net.ipv4.tcp_keepalive_intvl=1")

    def flows(*options):
        return json.loads(host1.weavemesh("flows", "--json", *options).stdout)

    with ExitStack() as stack:

        def connect(port):
            with db.call(lambda: socket.create_server((address, port))) as listener:
                client = stack.enter_context(web.call(lambda: socket.create_connection((address, port), 60)))
                return client, stack.enter_context(listener.accept()[0])

        kept = connect(1), connect(2)
        for end in (kept[0][0], kept[1][1]):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # This one is the youngest, so without keepalives the others would be forgotten before it.
        _, silent_server = connect(3)
        wait_until(lambda: {flow["port"] for flow in flows()} == {1, 2}, what="conntrack to forget one connection")

        for client, server in kept:
            server.sendall(b"!")
            assert client.recv(1) == b"!"
        silent_server.sendall(b"!")
        (denied,) = wait_until(lambda: flows("--denied"), what="the denial")
        assert (denied["source_name"], denied["verdict"]) == ("db", "denied")
