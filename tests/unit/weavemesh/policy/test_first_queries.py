"""A query that a container sends before its labels are known is repeated, but only if these allow it."""

from ipaddress import ip_address

import dpkt
import pytest

from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.policy.requests import APPLY


def datagram(*, server="169.254.1.1", port=53, checksum=0):
    """With a checksum of 0, dpkt computes the right one."""
    udp = dpkt.udp.UDP(sport=40000, dport=port, ulen=8 + 5, sum=checksum, data=b"query")
    addresses = {"src": ADDRESSES["pod"][0].packed, "dst": ip_address(server).packed}
    return bytes(dpkt.ip.IP(**addresses, p=17, data=udp))


@pytest.mark.parametrize("is_logged_late", [False, True])
@pytest.mark.parametrize(("app", "expected"), [("web", [datagram()]), ("shut", [])])
async def test_the_labels_decide_whether_a_first_query_is_repeated(tmp_path, app, expected, is_logged_late):
    async with running_agent(tmp_path) as agent:
        enforcer, addresses, sent = agent.services["Enforcer"], agent.services["PodService"].addresses, []
        agent.host.kernel.send_to_self = lambda packet, _: sent.append(packet)

        def log():
            query = datagram(checksum=1)
            for packet in (query, query[:-1], datagram(server="192.0.2.53"), datagram(port=54)):
                enforcer.denials.add(LoggedPacket("out", packet, interface=7))
            enforcer.denials.add(LoggedPacket("out", query, interface=1))

        await agent.ask(APPLY, documents=[{"policies": {"shut": {"for": "app=shut", "out": "none"}}}])
        await addresses.allocate("net/new/eth0", ADDRESSES["pod"], deadline_s=60)
        addresses.publish("net/new/eth0", "new", None)
        await enforcer.wait_applied()
        if not is_logged_late:
            log()
        assert not sent
        addresses.publish("net/new/eth0", "new", {"app": app})
        await enforcer.wait_applied()
        if is_logged_late:
            log()
        assert sent == expected


@pytest.fixture(autouse=True)
def _no_deadlines(monkeypatch):
    monkeypatch.setattr("weavemesh.policy.enforce.first_queries.HELD_S", 600)
    monkeypatch.setattr("weavemesh.policy.enforce.denials.LOG_LAG_S", 600)
