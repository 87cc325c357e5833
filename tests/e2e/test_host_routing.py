"""How hosts reach each other: through a VPN, over two uplinks, without a default route, at an address that moves."""

import pytest

from deploy.demo.capture import Capture
from tests.toolkit.agent import codes_of, endpoint_of, resolve, share_secret, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.transfer import Transfer

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FIRST, SECOND, FAR = "198.51.100.2", "203.0.113.2", "192.0.2.2"
"""The addresses of `one` on eth0 and on its second link, and that of `other`."""
VIRTUAL = "192.0.2.100"
VPN_ROUTES = {
    "OpenVPN": ("route {} 0.0.0.0/1 dev tun0 via 203.0.113.1", "route {} 128.0.0.0/1 dev tun0 via 203.0.113.1"),
    "wg-quick": (
        "route {} default dev tun0 via 203.0.113.1 table 51820",
        "rule {} pref 32764 table main suppress_prefixlength 0",
        "rule {} pref 32765 not fwmark 51820 table 51820",
    ),
}
"""How VPN clients send all packets of a host through their interface. Each line takes `add` or `delete`."""
KILL_SWITCH = {
    "add": "table inet vpn { chain out { type filter hook output priority 0; oifname eth0 drop; }; }",
    "delete": "delete table inet vpn",
}
MARKER = b"in clear text"


@pytest.fixture
def routed(lab):
    """Two hosts, and the router between them. `one` has no route to `other` yet."""
    one, router, other = lab.machine("one"), lab.machine("router", forwarding=True), lab.machine("other")
    lab.wire(one, f"eth0={FIRST}/24", router, "first=198.51.100.1/24")
    lab.wire(other, f"eth0={FAR}/24", router, "far=192.0.2.1/24")
    other.ip("route", "add", "default", "via", "192.0.2.1")
    share_secret(one, other)
    return one, router, other


def join(one, other):
    """Start the agents, and a pod on each host. `one` connects."""
    other.weavemesh("up")
    one.weavemesh("up", FAR)
    return one.add_pod("near"), other.add_pod("far")


def wait_for_endpoint(machine, other, address):
    what = f"{machine.name} to reach {other.name} at {address}"
    wait_until(lambda: endpoint_of(machine, other) == f"{address}:6783", what=what)


@pytest.mark.long
def test_a_host_without_a_default_route_joins(routed):
    one, _, other = routed
    one.ip("route", "add", "192.0.2.0/24", "via", "198.51.100.1")
    near, far = join(one, other)
    wait_until_connected(near, far)
    assert near.answers("192.0.2.1"), "what the host reaches outside the mesh"
    assert resolve(near, "near") == [str(near.ipv4)]
    wait_until_well(one, other)
    assert not one.ip("route", "show", "default")


@pytest.mark.long
@pytest.mark.parametrize("client", VPN_ROUTES)
def test_pods_stay_connected_when_a_vpn_takes_all_packets_of_the_host(lab, routed, client, tmp_path):
    one, router, other = routed

    def vpn(verb):
        one.run("ip", "-batch", "-", stdin="".join(f"{line.format(verb)}\n" for line in VPN_ROUTES[client]))
        one.nft(KILL_SWITCH[verb])

    one.ip("route", "add", "default", "via", "198.51.100.1")
    lab.wire(one, f"tun0={SECOND}/24", router, "tun0=203.0.113.1/24")
    for machine in (one, router):
        machine.ip("link", "set", "tun0", "mtu", "1420")
    router.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")  # a VPN server accepts only its own addresses
    with Capture(one, "tun0", tmp_path) as capture:
        vpn("add")
        near, far = join(one, other)
        wait_until_connected(near, far)
        wait_until_well(one, other)
        vpn("delete")
        wait_until_connected(near, far)
        vpn("add")
        wait_until_connected(near, far)
        with Transfer(near, far, str(far.ipv4), total_bytes=1_000_000) as transfer:
            transfer.finish(seconds=120)
        near.run("ping", "-c1", "-W10", "-p", MARKER.hex(), str(far.ipv4))
        wait_until_well(one, other)
    verdict = capture.judge(port=6783, marker=MARKER)
    assert verdict.wireguard and not verdict.marker, verdict
    assert near.answers("192.0.2.1"), "the outside, through the VPN"


def test_the_second_uplink_is_used_while_the_first_one_is_down(lab, routed):
    one, router, other = routed
    lab.wire(one, f"eth1={SECOND}/24", router, "second=203.0.113.1/24")
    router.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")  # each provider accepts only its own addresses

    def add_uplink(number, address, gateway):
        one.ip("route", "add", "default", "via", gateway, "metric", str(number))
        one.ip("route", "add", "default", "via", gateway, "table", str(number))
        one.ip("rule", "add", "from", address, "table", str(number))

    add_uplink(100, FIRST, "198.51.100.1")
    add_uplink(200, SECOND, "203.0.113.1")
    one.weavemesh("up")
    other.weavemesh("up", SECOND)
    near, far = one.add_pod("near"), other.add_pod("far")
    wait_until_connected(near, far)
    wait_until_well(one, other)

    one.ip("link", "set", "eth0", "down")
    wait_until_connected(near, far)
    wait_for_endpoint(other, one, SECOND)
    assert near.answers("192.0.2.1"), "the outside"

    one.ip("link", "set", "eth0", "up")
    add_uplink(100, FIRST, "198.51.100.1")
    one.ip("link", "set", "eth1", "down")
    wait_until_connected(near, far)
    wait_for_endpoint(other, one, FIRST)
    one.add_pod("later")
    wait_until(lambda: "later" in other.weavemesh("ps", "--all").stdout, what="news over the first uplink")
    wait_until_well(one, other)


@pytest.mark.long
def test_a_virtual_address_moves_to_another_host(trio):
    """As with keepalived. The client has joined through that address, and its tunnel uses it."""
    active, standby, client = trio
    active.ip("address", "add", f"{VIRTUAL}/32", "dev", "eth0")
    # Until the move, the client must not use the host's own address. The route ends with its source address.
    active.ip("route", "add", "192.0.2.3", "dev", "eth0", "src", VIRTUAL)
    client.ip("route", "add", "blackhole", "192.0.2.1")
    active.weavemesh("up", "--advertise", VIRTUAL)
    standby.weavemesh("up", "192.0.2.1")
    client.weavemesh("up", VIRTUAL)
    pods = [machine.add_pod("pod") for machine in trio]
    wait_until_connected(*pods)
    wait_for_endpoint(client, active, VIRTUAL)

    active.ip("address", "delete", f"{VIRTUAL}/32", "dev", "eth0")
    standby.ip("address", "add", f"{VIRTUAL}/32", "dev", "eth0")
    client.ip("route", "delete", "blackhole", "192.0.2.1")
    client.ip("neighbour", "flush", "dev", "eth0")  # the effect of a gratuitous ARP
    wait_until_connected(*pods)
    wait_for_endpoint(client, active, "192.0.2.1")
    wait_until_connected(pods[2], active.add_pod("later"))
    wait_until(lambda: "later" in client.weavemesh("ps", "--all").stdout, what="news of the host that had the address")
    wait_until_well(*trio)


@pytest.mark.long
def test_status_names_what_drops_the_packets_of_pods(routed):
    one, _, other = routed
    one.ip("route", "add", "default", "via", "198.51.100.1")
    near, far = join(one, other)
    wait_until_connected(near, far)
    interface = one.status()["pods"][0]["host_interface"]
    cases = (
        (f"ip route add blackhole {far.ipv4}", f"ip route delete blackhole {far.ipv4}", "route-overridden"),
        ("ip rule add pref 5 to 10.32.0.0/12 prohibit", None, "route-overridden"),
        (f"sysctl -w net.ipv4.conf.{interface}.forwarding=0", None, "forwarding-off"),
    )
    for damage, repair, code in cases:
        wait_until_well(one)
        one.run(*damage.split())
        assert not near.answers(str(far.ipv4), seconds=1)
        assert code in codes_of(one), damage
        if repair:
            one.run(*repair.split())
        else:
            follow_remedy(one, code)
