"""Each request about links, addresses, routes and neighbours works in a real network namespace.

pyroute2 ignores unknown attribute names without an error. So the tests also check the results with `ip`.
"""

import errno
import json
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network, ip_network
from typing import TypeVar

import pytest
from msgspec.structs import replace

from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import LOOPBACK_INDEX, PROTOCOL, KernelRoute, RouteSocket, VethPeer
from weavemesh.linux.netlink.sockets import BATCH_REQUESTS_MAX, KernelError, NetlinkSocket

pytestmark = pytest.mark.root

T = TypeVar("T")
IPV4, IPV6 = IPv4Address("10.32.0.1"), IPv6Address("fd57::1")
GATEWAY4, GATEWAY6 = IPv4Address("169.254.1.1"), IPv6Address("fe80::1")


@pytest.fixture
def netlink(host):
    with host.call(RouteSocket) as netlink:
        yield netlink


@pytest.fixture
def veth(host, netlink):
    """The indexes of a veth pair. Both ends are up, and in the namespace of the host."""
    with host.netns.open() as netns:
        peer = VethPeer(name="far", mac="02:00:00:00:00:02", netns_fd=netns.fileno())
        netlink.perform(rtnetlink.add_veth("near", mac="02:00:00:00:00:01", mtu=1380, peer=peer))
    near, far = index_of(netlink, "near"), index_of(netlink, "far")
    netlink.perform(rtnetlink.disable_link_local(near), rtnetlink.disable_link_local(far), rtnetlink.bring_up(far))
    return near, far


def index_of(netlink, name):
    link = netlink.link(name)
    assert link is not None
    return link.index


def show(host, *words):
    return json.loads(host.run("ip", "-d", "-json", *words).stdout)


def to(network, index, *, protocol=PROTOCOL):
    return KernelRoute(
        ip_network(network), "unreachable" if index is None else "unicast", 254, index, None, 0, protocol
    )


def test_a_link_is_created_changed_and_deleted(host, netlink):
    assert netlink.link("wmp7") is None
    netlink.perform(rtnetlink.add_link("wmp7", "veth"))
    made = netlink.link("wmp7")
    assert made is not None
    assert (made.name, made.kind, made.up, made.alias) == ("wmp7", "veth", False, None)
    netlink.perform(
        rtnetlink.set_mtu(made.index, 1380), rtnetlink.bring_up(made.index), rtnetlink.set_alias(made.index, "x" * 254)
    )
    changed = netlink.link("wmp7")
    assert changed == replace(made, mtu=1380, up=True, alias="x" * 254)
    (shown,) = show(host, "link", "show", "wmp7")
    assert (shown["mtu"], shown["ifalias"], "UP" in shown["flags"]) == (1380, "x" * 254, True)
    netlink.perform(rtnetlink.delete_link("wmp7"))
    assert netlink.link("wmp7") is None
    with pytest.raises(KernelError, match="delete wmp7: No such device") as caught:
        netlink.perform(rtnetlink.delete_link("wmp7"))
    assert caught.value.errno == errno.ENODEV
    netlink.perform(rtnetlink.delete_link("wmp7"), allowed=(errno.ENODEV,))


def test_links_are_deleted_together_and_no_others(host, netlink):
    before = show(host, "link")
    names = [f"wmp{number}" for number in range(BATCH_REQUESTS_MAX + 1)]
    netlink.perform(*(rtnetlink.add_link(name, "veth") for name in names))
    links = [netlink.link(name) for name in names]
    netlink.perform(rtnetlink.delete_link(names[0]))
    for _ in range(2):
        netlink.perform(*rtnetlink.delete_links(links), allowed=(errno.ENODEV,))
        assert [link["ifname"] for link in show(host, "link")] == [link["ifname"] for link in before]


def test_a_tun_device_is_read_with_its_header_flag_and_any_alias(host, netlink):
    for name, flags in (("wmplain", ()), ("wmoffload", ("vnet_hdr",))):
        host.ip("tuntap", "add", name, "mode", "tun", *flags)
        host.ip("link", "set", name, "alias", "caf\udce9")
        link = netlink.link(name)
        assert (link.kind, link.mac, link.has_vnet_header) == ("tun", "", bool(flags))
        assert link.alias == "caf\N{REPLACEMENT CHARACTER}"


def test_the_ends_of_a_veth_pair_know_each_other(host, netlink, veth):
    near, far = netlink.link("near"), netlink.link("far")
    assert near is not None and far is not None
    assert (near.index, near.peer_index, far.index, far.peer_index) == (veth[0], veth[1], veth[1], veth[0])
    assert (near.mac, near.mtu, near.up) == ("02:00:00:00:00:01", 1380, True)
    assert (far.mac, far.mtu, far.up) == ("02:00:00:00:00:02", 1380, True)
    for shown in show(host, "link", "show", "type", "veth"):
        if shown["ifname"] in ("near", "far"):
            # A kernel for one CPU does not report receive queues.
            assert (shown["num_tx_queues"], shown.get("num_rx_queues", 1)) == (1, 1)
    netlink.perform(rtnetlink.delete_link("near"))
    assert netlink.link("far") is None


def test_link_local_addresses_can_be_disabled(netlink, veth):
    assert netlink.addresses(veth[0]) == netlink.addresses(veth[1]) == ()


def test_an_error_has_the_message_of_the_kernel(netlink):
    with pytest.raises(KernelError, match="create wmp7: Unknown device type") as caught:
        netlink.perform(rtnetlink.add_link("wmp7", "nonsense"))
    assert (caught.value.errno, caught.value.strerror) == (errno.EOPNOTSUPP, "Unknown device type")
    far_away = rtnetlink.gateway_route(IPv4Network("10.9.0.0/16"), IPv4Address("10.9.9.9"), 77)
    with pytest.raises(KernelError, match=r"add the route to 10\.9\.0\.0/16: "):
        netlink.perform(rtnetlink.bring_up(LOOPBACK_INDEX), rtnetlink.add_route(far_away))
    assert netlink.link("lo") is not None, "the socket can still be used"


def test_addresses_are_added_without_duplicate_detection_and_removed(netlink, veth):
    addresses = IPv4Interface("10.32.0.1/32"), IPv6Interface("fd00:77::1/64")
    for address in addresses * 2:  # adding an address twice is no error
        netlink.perform(rtnetlink.add_address(veth[0], address))
    entries = netlink.addresses(veth[0])
    assert {(one.address, one.scope, one.is_transient) for one in entries} == {(one, 0, False) for one in addresses}
    assert set(entries) < set(netlink.addresses())
    for address in addresses:
        netlink.perform(rtnetlink.remove_address(veth[0], address))
        with pytest.raises(KernelError) as caught:
            netlink.perform(rtnetlink.remove_address(veth[0], address))
        assert caught.value.errno == errno.EADDRNOTAVAIL
    assert netlink.addresses(veth[0]) == ()


def test_requests_that_connect_a_pod_can_be_repeated(host, netlink, veth):
    index = veth[1]
    for _ in range(2):
        netlink.perform(
            rtnetlink.add_address(index, IPv4Interface(IPV4)),
            rtnetlink.add_address(index, IPv6Interface(IPV6)),
            rtnetlink.add_route(rtnetlink.host_route(GATEWAY4, index), replace=True),
            rtnetlink.add_route(rtnetlink.local_route(IPV6, index), replace=True),
            rtnetlink.add_neighbour(index, GATEWAY4, "ee:ee:ee:ee:ee:ee"),
            rtnetlink.add_neighbour(index, GATEWAY6, "ee:ee:ee:ee:ee:ee"),
        )
    routes = [
        rtnetlink.gateway_route(IPv4Network("0.0.0.0/0"), GATEWAY4, index),
        rtnetlink.gateway_route(IPv6Network("::/0"), GATEWAY6, index),
    ]
    assert netlink.attempt([rtnetlink.add_route(one) for one in routes]) == [None, None]
    again = netlink.attempt([rtnetlink.add_route(one) for one in routes])
    assert [failure and failure.errno for failure in again] == [errno.EEXIST] * 2
    found = {(route.gateway, route.destination) for route in netlink.routes() if route.index == index}
    assert found >= {(GATEWAY4, routes[0].destination), (GATEWAY6, routes[1].destination)}
    assert netlink.index_towards(IPv4Address("198.51.100.1")) == index
    neighbours = {(one["dst"], one["lladdr"], *one["state"]) for one in show(host, "neigh", "show", "nud", "permanent")}
    assert neighbours == {(str(one), "ee:ee:ee:ee:ee:ee", "PERMANENT") for one in (GATEWAY4, GATEWAY6)}


def test_without_a_route_there_is_no_outgoing_interface(netlink):
    assert netlink.index_towards(IPv4Address("198.51.100.1")) is None
    assert netlink.index_towards(IPv6Address("2001:db8::1")) is None


def test_our_routes_are_added_replaced_and_removed(netlink):
    index = index_of(netlink, "eth0")
    source = replace(to("10.40.0.0/16", index), source=IPv4Address("192.0.2.1"))
    last = replace(to("10.40.0.0/16", None), metric=4278198272)
    last6 = replace(to("fd00:77::/96", None), metric=4278198272)
    plain6 = to("fd00:77::/96", index)
    *fine, refused = netlink.attempt([rtnetlink.add_route(one) for one in (source, plain6, last, last6, source)])
    assert fine == [None] * 4 and refused is not None and refused.errno == errno.EEXIST
    # The kernel gives IPv6 routes a metric, and unreachable ones of IPv6 an interface.
    assert {(one.kind, one.destination, one.source) for one in netlink.routes()} == {
        (one.kind, one.destination, one.source) for one in (source, plain6, last, last6)
    }
    netlink.perform(rtnetlink.add_route(to("10.40.0.0/16", index), replace=True))
    routes = netlink.routes()
    assert len(routes) == 4 and {one.source for one in routes} == {None}
    assert len(netlink.routes(protocol=None)) > 4
    assert netlink.attempt([rtnetlink.remove_route(one) for one in routes]) == [None] * 4
    assert netlink.routes() == ()


def test_the_mtu_of_a_route_is_set_read_replaced_and_removed(host, netlink):
    index = index_of(netlink, "eth0")
    networks = (IPv4Network("10.33.0.0/16"), IPv6Network("2001:db8::/64"))
    for network in networks:
        plain = replace(to(str(network), index), metric=1024 if network.version == 6 else 0)
        for mtu in (1232, 1408, None):
            netlink.perform(rtnetlink.add_route(replace(plain, mtu=mtu), replace=True))
            assert netlink.routes() == (replace(plain, mtu=mtu),)
            shown = host.run("ip", f"-{network.version}", "route", "show", str(network)).stdout
            assert (f"mtu lock {mtu}" in shown) == (mtu is not None), "the MTU is locked"
        netlink.perform(rtnetlink.add_route(replace(plain, mtu=1232), replace=True))
        netlink.perform(rtnetlink.remove_route(plain))
        assert netlink.routes() == ()


def test_thousands_of_routes_are_read(host, netlink):
    program = "".join(f"route add 10.{60 + i // 256}.{i % 256}.0/24 dev eth0 proto 87\n" for i in range(3000))
    host.run("sh", "-c", f"ip -batch - <<'X'\n{program}X")
    host.run("ip", "-6", "route", "add", "unreachable", "2001:db8::/64", "metric", "7", "proto", "87")
    host.run("ip", "route", "add", "blackhole", "10.99.0.0/16", "proto", "87", "table", "300")
    ours = netlink.routes()
    assert len(ours) == 3002
    assert {route.protocol for route in ours} == {87}
    (other,) = (one for one in ours if one.table == 300)
    assert (str(other.destination), other.kind, other.metric) == ("10.99.0.0/16", "blackhole", 0)
    six = next(route for route in ours if route.destination.version == 6)
    assert (str(six.destination), six.kind, six.metric, six.table) == ("2001:db8::/64", "unreachable", 7, 254)
    assert len(netlink.routes(protocol=None)) > 3002


def test_only_default_routes_are_listed(host, netlink):
    assert netlink.default_routes() == ()
    host.run("ip", "route", "add", "10.0.0.0/8", "dev", "eth0")
    host.run("ip", "route", "add", "default", "via", "192.0.2.9", "table", "300")
    host.run("ip", "-6", "route", "add", "default", "dev", "eth0")
    found = {(str(one.destination), one.table, one.index) for one in netlink.default_routes()}
    index = index_of(netlink, "eth0")
    assert found == {("0.0.0.0/0", 300, index), ("::/0", 254, index)}


def test_a_multipath_route_has_the_interface_of_its_first_hop(host, netlink):
    ways = ("nexthop", "dev", "eth0", "nexthop", "via", "192.0.2.9")
    if host.run("ip", "route", "add", "10.33.0.0/16", "proto", "88", *ways, check=False).returncode != 0:
        pytest.skip("needs a kernel with multipath routes")
    (route,) = netlink.routes(protocol=88)
    assert route.index == index_of(netlink, "eth0")


def test_each_failure_among_many_requests_is_reported(netlink):
    index = index_of(netlink, "eth0")
    routes = [to(str(IPv4Network((0x0A400000 + 256 * i, 24))), index) for i in range(450)]
    wanted = [None] * len(routes)
    for there in (0, 199, 200, 449):
        netlink.perform(rtnetlink.add_route(routes[there]))
        wanted[there] = errno.EEXIST

    def outcomes(requests):
        return [None if failure is None else failure.errno for failure in netlink.attempt(requests)]

    assert outcomes([rtnetlink.add_route(one) for one in routes]) == wanted
    assert len(netlink.routes()) == len(routes)
    assert outcomes([rtnetlink.remove_route(one) for one in routes[::2]]) == [None] * 225
    assert outcomes([rtnetlink.remove_route(one) for one in routes]) == [errno.ESRCH, None] * 225
    assert outcomes([]) == []


@pytest.mark.parametrize("times", [1, 10_000])
def test_a_dump_is_repeated_if_something_changed_meanwhile(host, monkeypatch, times):
    """Another socket adds an address after each datagram of the dump."""
    receive = NetlinkSocket._receive
    with host.call(RouteSocket) as netlink, host.call(RouteSocket) as other:
        many = [IPv4Interface((0x0A070000 + number, 32)) for number in range(2500)]  # in more than two datagrams
        assert not any(netlink.attempt([rtnetlink.add_address(LOOPBACK_INDEX, one) for one in many]))
        changes = 0

        def receive_and_add_address(socket):
            nonlocal changes
            received = receive(socket)
            if socket is netlink and changes < times:
                changes += 1
                other.perform(rtnetlink.add_address(LOOPBACK_INDEX, IPv4Interface((0x0A080000 + changes, 32))))
            return received

        monkeypatch.setattr(NetlinkSocket, "_receive", receive_and_add_address)
        if times > 1:
            with pytest.raises(KernelError, match="changes faster than it can be read"):
                netlink.addresses()
        else:
            assert IPv4Interface("10.8.0.1") in {one.address for one in netlink.addresses()}
