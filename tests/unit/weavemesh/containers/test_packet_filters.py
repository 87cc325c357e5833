"""The verdicts of the nftables tables that stop spoofing, connections from outside, and packets in clear text."""

from ipaddress import ip_address, ip_interface, ip_network
from types import SimpleNamespace

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh.sample_agent import ADDRESSES
from weavemesh.access.kubelets import table as kubelets
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.containers.docker import bridge_addresses, bridge_ports
from weavemesh.containers.pods.model import PodAddress
from weavemesh.containers.pods.packet_filter import PodFilter, Sources
from weavemesh.mesh.directory.model import Description
from weavemesh.mesh.guard import table as guard
from weavemesh.mesh.peers.routes import LocalPrefix, RoutedNetwork

MESH = ip_network("10.32.0.0/24"), ip_network("fd57::a20:0/120")
POD, OFFICE = PodAddress(*ADDRESSES["pod"]), ip_network("172.20.0.0/16")
ALWAYS = """
    accept     wmv1 pod  > wm0  far
    accept     wm0  far  > wmv1 pod
    accept     cni0 pod  > wm0  far
    accept     wmv1 pod  > wm0  far target=public-lan
    accept     -    host > wm0  far
    accept     wmv1 pod  > wm0  far invalid
    accept     wm0  far  > wmv1 pod invalid
    drop       wmv1 pod  > eth0 internet invalid
    drop       cni0 pod  > eth0 internet invalid
    masquerade wmv1 pod  > eth0 internet
    accept     eth0 lan  > wmv1 pod reply
    accept     eth0 lan  > wmv1 pod target=public-lan
    drop       wmv1 far  > wm0  far forged
    drop       wmv2 pod  > wm0  far forged
    drop       wmv1 lan  > eth0 internet forged
    drop       cni0 far  > wm0  far forged
    drop       eth0 far  > wmv1 pod
    drop       eth0 far  > -    host
    drop       wmv1 pod  > eth0 far
    drop       -    host > eth0 far
    drop       wm0  far  > eth0 lan
    drop       wm0  far  > -    lan
    reject     wmv1 pod  > -    lan  tcp/6783
    reject     lo   lan  > -    host tcp/6783
    drop       wm0  far  > -    host udp/6783
    drop       -    host > wm0  far  udp/80 sport=6783
"""
UNLESS_EXPOSED = """
    reject eth0 lan > wmv1 pod
    reject eth0 lan > wm0  far established
    reject eth0 lan > -    host
    drop   eth0 lan > wmv1 pod invalid
    drop   eth0 lan > wmv1 pod untracked
    drop   eth0 lan > wmv1 pod related client=far
"""
BY_ROLE = {
    "client": """
        accept     wmv1    pod        > wm0     172.20.0.7
        drop       wmv1    pod        > eth0    172.20.0.7
        drop       -       lan        > eth0    172.20.0.7
        accept     -       lan        > eth0    172.20.0.7 udp/67 sport=68
        accept     eth0    172.20.0.7 > -       lan        udp/68 sport=67
        drop       wmv1    pod        > eth0    172.20.0.7 udp/67 sport=68
        drop       -       host       > wm0     172.20.0.7 udp/80 sport=6783
        accept     wm0     172.20.0.7 > wmv1    pod reply
        drop       wm0     172.20.0.7 > wmv1    pod
        drop       wm0     172.20.0.7 > wmv1    pod invalid
        drop       wm0     172.20.0.7 > -       host established
        drop       eth0    172.20.0.7 > wmv1    pod reply
        masquerade wmv1    pod        > docker0 172.20.9.7
        drop       wmv1    pod        > eth0    172.20.9.7
        accept     docker0 172.20.9.7 > wmv1    pod reply
        drop       eth0    172.20.9.7 > wmv1    pod reply
        drop       wm0     172.20.9.7 > wmv1    pod reply
    """,
    "gateway": """
        masquerade wm0  far > eth1    172.20.0.7
        drop       wm0  far > eth1    172.20.0.7 invalid
        drop       wm0  lan > eth1    172.20.0.7
        drop       eth0 far > eth1    172.20.0.7
        drop       wm0  far > docker0 172.20.0.7
        drop       wmv1 pod > eth0    172.20.0.7
        drop       wm0  far > -       172.20.9.1
    """,
    "inside": """
        masquerade wmv1 pod > eth1 172.20.0.7
        drop       wmv1 pod > eth0 172.20.0.7
        drop       wm0  far > eth1 172.20.0.7
        drop       -    lan > eth0 172.20.0.7
        accept     br0  lan > br0  172.20.0.7
    """,
    "skipped": "drop wm0 far > eth1 172.20.0.7",
}


def check(*rows, **settings):
    table = PodFilter(mesh=MESH, interface="wm0", bridges=("cni0",), control_port=6783, **settings).table()
    ranges = tuple(guard.Protected(network, ((network, "cni0"),)) for network in map(str, MESH))
    guarded = guard.Destinations(tunnel="wm0", ranges=ranges, routed=(*guard.of_routes(settings.get("routes", ())),))
    assert_verdicts("\n".join(map(str.strip, rows)), table, guarded.table(), addresses=ADDRESSES)


@pytest.mark.parametrize("role", BY_ROLE)
def test_a_route_or_an_exposed_address_opens_only_what_it_is_for(role):
    bridge = LocalPrefix(ip_network("172.20.9.0/24"), "docker0")
    routes = (RoutedNetwork(OFFICE, role, paths=(LocalPrefix(OFFICE, "eth1"),), exceptions=(bridge,)),)
    check(ALWAYS, BY_ROLE[role], UNLESS_EXPOSED, routes=routes, has_devices=True)
    check(
        ALWAYS,
        BY_ROLE[role],
        "nat:exposed eth0 lan > wm0 far",
        routes=routes,
        exposed=PodAddress(*ADDRESSES["exposed"]),
    )


def test_a_kernel_without_fib_and_reject_lets_no_more_packets_pass():
    link_local = """
        accept wmv1 fe80::2 > - fe80::1 icmpv6/135
        drop   wmv1 fe80::2 > - fe80::1
        drop   wmv1 far     > - fe80::1 icmpv6/135
    """
    rows = (rows.replace("reject", "drop").replace("forged", "") for rows in (ALWAYS, UNLESS_EXPOSED, link_local))
    check(*rows, sources=Sources(by_interface={"wmv1": POD}, delegated=(POD,)), can_reject=False)


def test_bridge_ports_pass_neither_forged_sources_nor_containers_without_their_rules():
    rows = """
        accept veth1 lan        > -     internet
        drop   veth1 public-lan > -     internet
        drop   veth1 public-lan > veth2 lan
        drop   veth1 fe80::2    > -     fe80::1
        accept veth1 fe80::2    > -     fe80::1 icmpv6/135
        accept veth2 public-lan > -     internet
    """
    restricted = {"veth1": [*map(ip_interface, ADDRESSES["lan"])]}
    for known in (None, {"veth1", "veth2"}):
        assert_verdicts(rows, bridge_ports.table(restricted, known=known), addresses=ADDRESSES)
    assert_verdicts("drop veth3 lan > - internet", bridge_ports.table({}, known=()), addresses=ADDRESSES)


def test_only_the_kubelets_port_is_forwarded_and_not_for_outsiders():
    far = ForwardedKubelet(node="far", address="203.0.113.7", mesh_address="10.32.0.200")
    rows = """
        nat:far wmv1 pod > wm0  203.0.113.7 tcp/10250
        accept  wmv1 pod > eth0 203.0.113.7 tcp/22
        accept  eth0 lan > eth0 203.0.113.7 tcp/10250
        nat:lan wm0  far > -    10.32.0.1   tcp/10250
        accept  wm0  far > -    10.32.0.1   tcp/22
        accept  eth0 lan > -    10.32.0.1   tcp/10250
    """
    table = kubelets.table([far], own={MESH[0][1]: ip_address("192.168.1.7")}, tunnel="wm0")
    assert_verdicts(rows, table, addresses=ADDRESSES)


def test_bridge_addresses_are_closed_except_within_their_bridge():
    bridged = tuple(map(str, ADDRESSES["lan"]))
    rows = """
        drop   eth0 internet   > docker0         lan
        drop   wmv1 pod        > docker0         lan
        drop   eth0 internet   > docker_gwbridge public-lan
        accept eth0 internet   > docker0         public-lan
        accept docker0 public-lan > docker0      lan
    """
    table = bridge_addresses.table([Description("id", bridged=bridged)], bridges=["docker0"])
    assert_verdicts(rows, table, addresses=ADDRESSES)
    table = bridge_addresses.table([Description("id", bridged=bridged, routed=bridged)], bridges=["docker0"])
    assert_verdicts("accept eth0 internet > docker0 lan", table, addresses=ADDRESSES)


@pytest.mark.parametrize(
    ("client", "server", "facts", "is_deleted"),
    [
        ("pod", "internet", {}, True),
        ("pod", "internet", {"is_answered": True}, True),
        ("pod", "internet", {"has_source_nat": True}, False),
        ("pod", "internet", {"is_answered": True, "is_diverted": True}, False),
        ("pod", "far", {}, False),
        ("pod", "far", {"has_source_nat": True, "source": "host"}, True),
        ("lan", "far", {"has_source_nat": True, "source": "host"}, True),
        ("pod", "far", {"has_source_nat": True, "source": "host", "is_diverted": True}, False),
        ("pod", "far", {"has_source_nat": True, "source": "pod"}, False),
        ("pod", "office", {}, False),
        # Without its entry, a late reply would let this forbidden flow pass as a reply.
        ("lan", "pod", {}, False),
    ],
)
def test_after_a_flush_only_the_flows_that_missed_masquerading_are_deleted(client, server, facts, is_deleted):
    addresses = {name: ip_address(pair[0]) for name, pair in ADDRESSES.items()} | {"office": OFFICE[7]}

    def ends_in(networks):
        return [any(addresses[end] in network for network in networks) for end in (client, server)]

    facts = {"is_answered": False, "is_diverted": False, "has_source_nat": False} | facts
    facts["source"] = addresses[facts.get("source", client)].packed
    flow = SimpleNamespace(client=addresses[client].packed, ends_in=ends_in, **facts)
    routes = (RoutedNetwork(OFFICE, "client", prefixes=(OFFICE,)),)
    assert PodFilter(mesh=MESH, interface="wm0", control_port=6783, routes=routes).missed_nat(flow) == is_deleted
