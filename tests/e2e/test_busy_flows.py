"""A container with more connections than `weavemesh flows` can list hides none of the others."""

import json
import sys

import pytest

from tests.toolkit.agent import start_mesh
from weavemesh.operations.flows.collector import OPEN_MAX

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

SEND = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
    for port in range(1, int(sys.argv[2]) + 1):
        sender.sendto(bytes(int(sys.argv[3])), (sys.argv[1], port))
"""


def test_the_flows_of_a_quiet_container_are_listed_beside_30000_others(pair):
    host, _ = pair
    start_mesh(host)
    host.run("sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=600")
    (busy, _), (quiet, _), (_, sink), (_, db) = (host.add_container(name) for name in ("busy", "quiet", "sink", "db"))
    quiet.run(sys.executable, "-c", SEND, db[0], "20", "1")
    busy.run(sys.executable, "-c", SEND, sink[0], "30000", "100")

    def sources(*options):
        return [flow["source_name"] for flow in json.loads(host.weavemesh("flows", "--json", *options).stdout)]

    for options in (("--pod", "quiet"), ("--to", "db"), ("--dropped", "--to", db[0])):
        assert sources(*options) == ["quiet"] * 20
    everything = sources()
    assert everything.count("quiet") == 20 and len(everything) <= OPEN_MAX
