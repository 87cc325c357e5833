"""Network policies hold for packets to multicast groups, and the commands explain what they deny."""

import json
import subprocess
from contextlib import ExitStack

import pytest

from tests.toolkit.agent import start_mesh
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.multicast import Member, send, wait_until_served

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

GROUP, GROUP_6 = "239.1.1.1", "ff05::1234"
OPEN = 5001
"""Everybody may use this port. When a datagram to it has arrived, earlier ones have, too."""
INGRESS = """
policies:
  red: {for: team=red, in: [{from: team=red}, {from: any, ports: udp/5001}]}
  blue: {for: team=blue, in: [{from: team=blue}, {from: any, ports: udp/5001}]}
"""
EGRESS = "policies: {feed: {for: team=red, out: [{to: team=red}, {to: any, ports: udp/5001}]}}"


class _Listener:
    def __init__(self, stack, pod):
        self.pod = pod
        self.members = [stack.enter_context(Member(pod, group)) for group in (GROUP, GROUP_6)]
        self._open = stack.enter_context(Member(pod, GROUP, OPEN))

    def hears(self, sender):
        """Whether it gets datagrams that are sent now, or none. Only for a denial, once is enough."""
        sent = [send(sender, member.group) for member in self.members]
        wait_until_served(sender, self._open)
        return any(datagram in member.received() for datagram, member in zip(sent, self.members, strict=True))


def _denials(host, last):
    """The lines of `policy watch`, until one has this text."""
    watch = host.start(str(BIN / "weavemesh"), "policy", "watch", stdout=subprocess.PIPE)
    with running(watch), watch.stdout:
        lines = [watch.stdout.readline()]
        while lines[-1] and last not in lines[-1]:
            lines.append(watch.stdout.readline())
        return lines


def test_teams_with_the_same_group_do_not_hear_each_other(pair):
    one, other = pair
    start_mesh(one, other)
    tx, addresses = one.add_container("tx", {"team": "red"})
    with ExitStack() as stack:
        red, blue = (_Listener(stack, other.add_container(team, {"team": team})[0]) for team in ("red", "blue"))
        wait_until_served(tx, *red.members, *blue.members)

        # Each command returns when its change holds.
        other.apply_policy(INGRESS)
        assert not blue.hears(tx)
        wait_until_served(tx, *red.members)
        assert not blue.hears(red.pod)
        assert "denied: ingress rules of blue" in _denials(other, f"{GROUP} → blue")[-1]
        assert other.status()["policy"]["denied_ingress"] >= 4
        why = other.weavemesh("why", "red", GROUP, "udp/5000").stdout.splitlines()
        assert why[0] == f"blue on other has joined {GROUP}, and policies deny it"
        assert why[2].startswith("  ingress is denied: blue restricts connections to blue")
        late = _Listener(stack, other.add_container("late", {"team": "blue"})[0])

        def is_served():
            send(red.pod, GROUP, size=100)
            return late.members[0].gets(send(blue.pod, GROUP), seconds=0)

        wait_until(is_served, what="the first datagram for the new member")
        assert all(len(datagram) < 100 for datagram in late.members[0].received())

        one.apply_policy(EGRESS)
        other.weavemesh("policy", "delete", "red", "blue")
        assert blue.hears(red.pod)
        assert not blue.hears(tx)
        new = one.add_container("new", {"team": "red"})[0]
        assert not blue.hears(new)
        wait_until_served(new, *red.members)
        assert "denied: egress rules of feed" in _denials(one, f"{GROUP} → blue")[-1]
        assert one.status()["policy"]["denied_egress"] >= 4
        flows = json.loads(one.weavemesh("flows", "--json", "--pod", "tx", "--to", GROUP).stdout)
        assert {(flow["destination_name"], flow["verdict"]) for flow in flows} >= {("blue", "denied")}
        assert {flow["service"] for flow in flows} == {GROUP}

        # The next container with an address has its own labels.
        one.weavemesh("detach", "tx")
        one.weavemesh("attach", "tx", "--default-route", "--label=team=free", "--address", addresses[0])
        wait_until_served(tx, *late.members)
        for host in pair:
            assert "weavemesh-multicast-copies" in host.nft("list ruleset")


@pytest.mark.long
def test_observed_policies_show_what_they_would_deny(pair):
    one = pair[0]
    one.weavemesh("up", "--policy", "observe")
    one.apply_policy(INGRESS)
    one.apply_policy(EGRESS)
    red, blue = (one.add_container(team, {"team": team})[0] for team in ("red", "blue"))
    with Member(blue, GROUP) as member:
        wait_until_served(red, member, size=4000)
        for rules in ("egress rules of feed", "ingress rules of blue"):
            assert f"{GROUP} → blue" in _denials(one, f"would be denied: {rules}")[-1]

    def why(*question):
        result = one.weavemesh("why", *question, check=False)
        return result.stdout + result.stderr

    assert why("red", GROUP, "tcp/80").startswith("TCP cannot send to a multicast group")
    assert why("192.0.2.77", GROUP).startswith("192.0.2.77 is not a pod or container of the mesh")
    assert why("red", "239.9.9.9").startswith("no other pod or container has joined 239.9.9.9")
    assert f"`weavemesh why red {GROUP} udp/5000`" in why(GROUP, "red")
    assert why("red", f"[{GROUP_6}]:53").endswith("ask about udp/53\n")
