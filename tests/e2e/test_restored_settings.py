"""`down` and `reset` restore the settings of the host, unless another program has begun to rely on them."""

import pytest

from tests.toolkit.agent import kill_agent
from tests.toolkit.docker import dockerd
from weavemesh.base.host_port import RELAY_PORTS

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FORWARDS = "net.ipv4.ip_forward = 1"
ACCOUNTING = "net.netfilter.nf_conntrack_acct"
TIMESTAMPS = "net.netfilter.nf_conntrack_timestamp"
COUNTS = f"{ACCOUNTING} = 1"


def settings(machine):
    return set(machine.run("sysctl", "net.ipv4", "net.ipv6", ACCOUNTING, TIMESTAMPS, check=False).stdout.splitlines())


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "chosen"),
    [
        ("down", ["ipv6.conf.all.forwarding=0", "netfilter.nf_conntrack_acct=0"]),
        ("down", ["netfilter.nf_conntrack_acct=1"]),
        ("down", ["ipv4.ip_forward=1", "ipv6.conf.all.forwarding=1", "ipv4.ip_local_reserved_ports=1-30000"]),
        (
            "reset",
            [
                *("ipv4.conf.all.accept_redirects=0", "ipv4.conf.eth0.forwarding=1", "ipv6.conf.eth0.forwarding=1"),
                f"ipv4.ip_local_reserved_ports=80,{RELAY_PORTS.stop}",
            ],
        ),
    ],
)
def test_all_settings_are_as_before(pair, command, chosen):
    one, _ = pair
    one.run("sysctl", "-w", *(f"net.{setting}" for setting in chosen))
    before = settings(one)
    one.weavemesh("up")
    # As the agent does when it begins to relay.
    reserved = one.run("sysctl", "-n", "net.ipv4.ip_local_reserved_ports").stdout.strip()
    one.run("sysctl", f"net.ipv4.ip_local_reserved_ports={RELAY_PORTS[0]}-{RELAY_PORTS[-1]},{reserved}".rstrip(","))
    kill_agent(one)
    one.weavemesh("up")
    kill_agent(one)
    assert {FORWARDS, COUNTS} <= settings(one)
    one.weavemesh(command)
    assert settings(one) == before


def test_what_the_operator_has_chosen_meanwhile_stays(pair):
    one, _ = pair
    one.weavemesh("up")
    one.add_pod("web")
    one.run("sysctl", "net.ipv6.conf.eth0.accept_ra=0")
    one.ip("link", "add", "later", "type", "veth", "peer", "later-peer")
    assert "net.ipv6.conf.later.accept_ra = 2" in settings(one)
    one.write_file("/etc/sysctl.d/99-wm-router.conf", f"{FORWARDS}\n{COUNTS}")
    assert "because of /etc/sysctl.d/99-wm-router.conf" in one.weavemesh("down").stdout
    assert {FORWARDS, COUNTS, "net.ipv6.conf.eth0.accept_ra = 0", "net.ipv6.conf.all.forwarding = 0"} <= settings(one)
    assert "net.ipv6.conf.later.accept_ra = 1" in settings(one)
    one.run("rm", "/etc/sysctl.d/99-wm-router.conf")
    one.weavemesh("down")
    assert FORWARDS not in settings(one)


@pytest.mark.long
def test_containers_of_a_docker_that_started_later_still_reach_the_outside(pair):
    one, _ = pair
    one.weavemesh("up")
    with dockerd(one) as docker:
        assert "because of the interface docker0" in one.weavemesh("reset").stdout
        docker.start("web", network="bridge")
        assert docker.answers("web", "192.0.2.2")
