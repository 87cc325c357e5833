"""A host whose own networks overlap the mesh's range or a routed network keeps working, and leaks nothing."""

import socket
import sys
from contextlib import ExitStack, suppress
from functools import partial
from types import SimpleNamespace

import pytest

from tests.toolkit import dns_upstream
from tests.toolkit.agent import addresses_of, codes_of, leftovers, share_secret, wait_for_code, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.leaks import COUNTING, PORT, no_leak
from tests.toolkit.office import NETWORK, NETWORK6, PRINTER, PRINTER6, office_behind, wait_for_answer
from tests.toolkit.remedies import run_remedy
from tests.toolkit.skips import require

pytestmark = pytest.mark.root

CLIENT, RESOLVER = "10.40.2.2", "10.33.0.53"


@pytest.fixture
def start_resolver():
    with ExitStack() as stack:
        yield lambda place: stack.enter_context(running(place.start(sys.executable, dns_upstream.__file__, RESOLVER)))


@pytest.fixture
def vpc(lab, start_resolver):
    return partial(build_vpc, lab, start_resolver)


def build_vpc(lab, start_resolver, subnet):
    """`host` is in a subnet behind a NAT router. `far` is its ssh client and resolver, and `peer` is outside."""
    host, near, far, peer = map(lab.machine, ("host", "near", "far", "peer"))
    router = lab.machine("router", forwarding=True)
    router.ip("link", "add", "lan", "up", "type", "bridge")
    router.ip("address", "add", f"{subnet}.1/24", "dev", "lan")
    for machine, number in ((host, 5), (near, 6)):
        lab.wire(machine, f"eth0={subnet}.{number}/24", router, machine.name)
        router.ip("link", "set", machine.name, "master", "lan")
        machine.ip("route", "add", "default", "via", f"{subnet}.1")
    for machine, own, gateway in ((far, CLIENT, "10.40.2.1"), (peer, "192.0.2.1", "192.0.2.254")):
        lab.wire(machine, f"eth0={own}/24", router, f"{machine.name}={gateway}/24")
        machine.ip("route", "add", "default", "via", gateway)
    far.ip("address", "add", RESOLVER, "dev", "lo")
    router.ip("route", "add", RESOLVER, "via", CLIENT)
    router.nft('table ip wm_nat { chain out { type nat hook postrouting priority 0; oifname "peer" masquerade; }; }')
    start_resolver(far)
    host.write_file("/etc/resolv.conf", f"nameserver {RESOLVER}\noptions timeout:1 attempts:1\n", mode=0o644)
    host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
    host.nft(COUNTING)
    wait_until(lambda: resolves(host), what="the resolver")
    return SimpleNamespace(host=host, near=near, far=far, peer=peer, router=router, address=f"{subnet}.5")


def resolves(machine):
    return "192.0.2.80" in machine.run("getent", "ahostsv4", "example.com", check=False).stdout


def connects(client, address, port=22):
    """Return whether the address answers a connection attempt, if only with a refusal."""
    with suppress(OSError):
        return client.reaches(address, port, seconds=1)
    return False


def wait_for_connection(client, address, port=22):
    wait_until(lambda: connects(client, address, port), what=f"{client.name} to reach {address}, port {port}")


def attach(machine, name, address):
    pod = machine.add_netns(name)
    machine.weavemesh("attach", name, "--default-route", "--address", address)
    return pod


def address_of(machine):
    return next(iter(addresses_of(machine)), "")


def overlaps_of(machine):
    return " ".join(text for label, text in machine.status()["lines"] if label == "Overlap")


def test_a_member_in_an_overlapping_vpc_keeps_its_router_resolver_and_ssh_and_reaches_the_mesh(vpc):
    net = vpc("10.40.1")
    host, peer = net.host, net.peer
    share_secret(host, peer)
    peer.weavemesh("up")
    host.weavemesh("up", "192.0.2.1")
    local = host.add_pod("local")
    twins = {"10.40.1.1": "router", "10.40.1.6": "near", CLIENT: "client", RESOLVER: "resolver"}
    for address, name in twins.items():
        attach(peer, name, address)
    for address in twins:
        wait_for_answer(local, address)
    net.near.ip("neigh", "flush", "all")
    assert connects(net.far, net.address) and connects(net.near, net.address) and connects(net.near, net.address, 80)
    assert host.answers("10.40.1.1") and resolves(host)
    assert local.answers("192.0.2.1") and connects(local, net.address)
    # Only ssh answers a client that may as well be forging a container's address.
    assert not connects(net.far, net.address, 80)
    net.router.ip("route", "add", "10.32.0.0/12", "via", net.address)
    assert not connects(net.near, str(local.ipv4)) and not connects(net.far, address_of(host))
    with no_leak(host, [host, local], "10.40.1.6", "10.40.1.77", CLIENT, RESOLVER):
        host.weavemesh("stop")
        # Without the rule that prefers the mesh's routes, only the guard keeps a container from the router.
        host.ip("rule", "del", "to", "10.32.0.0/12", "lookup", "6783")
        local.run("bash", "-c", f"echo secret >/dev/udp/10.40.1.1/{PORT}")
        host.weavemesh("up")
        assert connects(net.far, net.address) and resolves(host)
    for address in ("10.40.1.1", net.address, RESOLVER):
        refused = host.weavemesh("ipam", "claim", "x", address, check=False)
        assert refused.returncode == 1 and f"{address} is " in refused.stderr
    wait_until_well(host, peer)
    assert f"{RESOLVER} is also a resolver of this host" in host.weavemesh("why", "host", RESOLVER, check=False).stdout
    assert "10.40.1.0/24 on eth0" in overlaps_of(host) and "resolver on peer" in overlaps_of(host)
    host.weavemesh("down")
    assert [it for it in leftovers(host) if not it.startswith("wmv")] == [] and connects(net.far, net.address, 80)


def test_a_new_mesh_gets_a_free_range_which_a_host_with_a_copied_secret_is_told(vpc):
    net = vpc("192.168.1")
    host, near = net.host, net.near
    created = host.weavemesh("up", "--init")
    assert "--ipalloc-range 10.112.0.0/12" in created.stderr and RESOLVER in created.stderr
    assert connects(net.far, net.address, 80) and host.answers(RESOLVER)
    host.restart_agent()
    assert host.status()["ipam"]["range"] == "10.112.0.0/12"
    near.write_file("/etc/weavemesh/secret", host.run("cat", "/etc/weavemesh/secret").stdout)
    near.weavemesh("up", net.address, "--wait", "0")
    run_remedy(near, wait_for_code(near, "other-range"))
    wait_until_well(near, host)


@pytest.mark.long
def test_a_host_with_a_copied_secret_is_told_the_range_although_its_target_lies_in_the_default(vpc):
    net = vpc("10.40.1")
    net.host.weavemesh("up", "--init")
    net.near.write_file("/etc/weavemesh/secret", net.host.run("cat", "/etc/weavemesh/secret").stdout)
    refused = net.near.weavemesh("up", net.address, check=False, timeout_s=120)
    assert "--ipalloc-range 10.112.0.0/12" in refused.stderr
    run_remedy(net.near, refused)
    wait_until_well(net.near, net.host)


@pytest.mark.long
def test_a_first_start_that_would_do_lasting_harm_is_refused_before_it_changes_anything(vpc):
    net = vpc("10.40.1")
    host = net.host
    refused = host.weavemesh("up", "--init", "--ipalloc-range", "10.40.0.0/16", check=False)
    assert "--ipalloc-range 10.112.0.0/12" in refused.stderr
    assert host.run("test", "-e", "/etc/weavemesh/secret", check=False).returncode
    share_secret(host)
    assert "--ipalloc-range 10.112.0.0/12" in host.weavemesh("up", check=False).stderr
    for bridge in ("lxdbr0", "lxdbr1"):
        host.ip("link", "add", bridge, "up", "type", "bridge")
        host.ip("address", "add", "10.44.0.1/24", "dev", bridge)
    assert "overlaps the bridge lxdbr0" in host.weavemesh("up", "192.0.2.1", check=False).stderr
    assert leftovers(host) == [] and "weavemesh" not in host.nft("list tables")
    # On Kubernetes, the pod of wireguard-go can create the device before the agent starts.
    host.ip("tuntap", "add", "wm0", "mode", "tun")
    assert "overlaps the bridge lxdbr0" in host.weavemesh("up", "192.0.2.1", check=False).stderr
    assert "weavemesh" not in host.nft("list tables")


@pytest.mark.long
def test_a_host_gives_up_its_mesh_address_to_its_new_router_and_names_what_it_loses(lab):
    host, other = lab.lan("host", "other")
    share_secret(host)
    host.weavemesh("up")
    pod = host.add_pod("pod")
    own = address_of(host)
    other.ip("address", "add", f"{own}/24", "dev", "eth0")
    host.ip("address", "add", f"{pod.ipv4 + 1}/24", "dev", "eth0")
    host.ip("route", "add", "default", "via", own, "dev", "eth0")
    wait_until(lambda: address_of(host) not in (own, ""), what="another address")
    wait_for_connection(other, str(pod.ipv4 + 1))
    assert address_of(host) == str(pod.ipv4 + 2)
    wait_for_answer(host, str(pod.ipv4))
    wait_until_well(host)
    host.ip("route", "add", "198.51.100.0/24", "via", str(pod.ipv4), "dev", "eth0")
    host.write_file("/etc/chrony.conf", "server 10.33.0.123 iburst\n")
    host.restart_agent()
    wait_until(lambda: codes_of(host) == 2 * ["range-overlap"], what="both losses")
    sentences = " ".join(problem["sentence"] for problem in host.status()["problems"])
    assert "pod is cut off" in sentences and "10.33.0.123, a time server" in sentences


@pytest.mark.long
@pytest.mark.parametrize("table", ["main", "52"])
def test_the_mesh_wins_against_the_routes_of_a_vpn(lab, table):
    one, two, router = lab.lan("one", "two", "router")
    share_secret(one, two)
    two.weavemesh("up")
    one.weavemesh("up", "192.0.2.2")
    here, there = one.add_pod("here"), two.add_pod("there")
    one.nft(COUNTING)
    one.ip("rule", "add", "pref", "5270", "lookup", "52")
    (block, *_) = one.ip("route", "show", "dev", "wm0").split()
    with no_leak(one, [one, here], str(there.ipv4)):
        for network in ("10.0.0.0/8", block, f"{there.ipv4}/32"):
            one.ip("route", "prepend", network, "via", "192.0.2.3", "table", table)
        for _ in range(2):
            wait_for_answer(here, str(there.ipv4))
            wait_for_answer(one, str(there.ipv4))
            wait_until_well(one)
            assert "10.0.0.0/8 on eth0" in overlaps_of(one)
            one.restart_agent()
    router.ip("address", "add", "10.1.0.1", "dev", "lo")
    assert one.answers("10.1.0.1")


@pytest.mark.long
def test_queries_for_a_resolver_in_a_container_never_leave_the_tunnel(lab, start_resolver):
    one, two, router = lab.lan("one", "two", "router")
    share_secret(one, two)
    two.weavemesh("up")
    one.weavemesh("up", "192.0.2.2")
    container = attach(two, "resolver", RESOLVER)
    start_resolver(container)
    wait_for_answer(one, RESOLVER)
    one.ip("route", "add", "default", "via", "192.0.2.3")
    one.write_file("/etc/resolv.conf", f"nameserver {RESOLVER}\noptions timeout:1 attempts:1\n", mode=0o644)
    wait_until(lambda: resolves(one), what="the container's response")
    one.restart_agent()
    # Like the router of a hotel, this one answers every query.
    router.ip("address", "add", RESOLVER, "dev", "lo")
    start_resolver(router)
    two.weavemesh("detach", "resolver")
    one.restart_agent()
    assert not resolves(one) and "dport 853" not in one.ip("rule")


@pytest.mark.long
def test_a_client_in_a_routed_network_reaches_a_host_that_uses_the_route(lab):
    gateway, host, router = lab.lan("gateway", "host", "router")
    office = office_behind(lab, gateway, router)
    router.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    for machine, number in ((host, 2), (router, 3)):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    for machine, vias in ((office, ("172.20.0.3", "fd20::3")), (host, ("192.0.2.3", "2001:db8::3"))):
        for via in vias:
            machine.ip("route", "add", "default", "via", via)
    for machine in (gateway, host):
        machine.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
    host.nft(COUNTING)
    share_secret(gateway, host)
    routes = [f"--route={network}=gateway" for network in (NETWORK, NETWORK6)]
    gateway.weavemesh("up", *routes)
    host.weavemesh("up", "192.0.2.1", *routes)
    wait_for_answer(host)
    for address in ("192.0.2.2", "2001:db8::2"):
        wait_for_connection(office, address, 80)
    # The replies of the gateway's own address in the network belong in the tunnel, also those of its ssh server.
    assert connects(host, "172.20.0.2") and connects(gateway.add_pod("pod"), "172.20.0.2")
    with no_leak(host, [host], PRINTER, PRINTER6):
        wait_for_answer(host, PRINTER6)

    def connect_from_own_address():
        with socket.create_connection((PRINTER, 80), timeout=1, source_address=("192.0.2.2", 0)):
            pass

    with pytest.raises(TimeoutError):
        host.call(connect_from_own_address)


@pytest.mark.long
def test_guests_on_a_bridge_reach_each_other_whatever_the_mesh_protects(lab):
    gateway, host = lab.lan("gateway", "host")
    office_behind(lab, gateway)
    host.ip("link", "add", "br0", "up", "type", "bridge")
    host.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1", "net.bridge.bridge-nf-call-ip6tables=1")
    guests = lab.machine("guest1"), lab.machine("guest2")
    for number, guest in enumerate(guests, start=101):
        lab.wire(guest, f"eth0=172.20.0.{number}/24", host, guest.name)
        host.ip("link", "set", guest.name, "master", "br0")
        for address in (f"10.33.0.{number}/24", f"198.51.100.{number}/24", f"fd20::{number}/64"):
            guest.ip("address", "add", address, "dev", "eth0", *["nodad"] * (":" in address))
    share_secret(gateway, host)
    routes = [f"--route={network}=gateway" for network in (NETWORK, NETWORK6)]
    gateway.weavemesh("up", *routes)
    host.weavemesh("up", "192.0.2.1", *routes)
    pod = host.add_pod("pod")
    wait_for_answer(pod)
    guest = guests[0]
    for address in ("172.20.0.102", "10.33.0.102", "fd20::102"):
        wait_for_connection(guest, address)
    for source, address in (("10.33.0.101", "198.51.100.102"), ("198.51.100.101", "10.33.0.102")):
        guest.run("ping", "-c1", "-W10", "-I", source, address)
    # What the host routes from the bridge is still checked.
    host.ip("address", "add", "198.51.100.1/24", "dev", "br0")
    guest.ip("route", "add", "default", "via", "198.51.100.1")
    for machine in (pod, gateway):
        machine.run("nft", "table ip wm_seen { chain in { type filter hook input priority 0; udp dport 9 counter; }; }")
    for source in ("10.33.0.101", "172.20.0.101"):
        with guest.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as forger:
            forger.bind((source, 0))
            for address in (str(pod.ipv4), "192.0.2.1"):
                forger.sendto(b"forged", (address, 9))
    assert guest.answers("198.51.100.1")
    assert all("packets 0" in machine.run("nft", "list table ip wm_seen").stdout for machine in (pod, gateway))


@pytest.mark.long
def test_an_ssh_server_at_another_port_answers_a_client_in_the_range(vpc):
    require("dropbear")
    net = vpc("192.168.1")
    host = net.host
    share_secret(host, net.peer)
    net.peer.weavemesh("up")
    host.weavemesh("up", "192.0.2.1")
    host.write_file("/etc/ssh/sshd_config.d/port.conf", "ListenAddress 0.0.0.0:2200\n")
    host.run("dropbearkey", "-t", "ed25519", "-f", "/run/host-key")
    with running(host.start("dropbear", "-F", "-s", "-r", "/run/host-key", "-p", "2222")):
        scan = ("ssh-keyscan", "-T1", "-t", "ed25519", "-p", "2222", net.address)
        wait_until(lambda: net.far.run(*scan, check=False).stdout, what="the ssh server")
    assert connects(net.far, net.address, 2200) and not connects(net.far, net.address, 2201)


@pytest.mark.long
def test_a_lease_is_renewed_by_a_dhcp_server_in_the_range(vpc):
    net = vpc("10.40.1")
    share_secret(net.host, net.peer)
    net.peer.weavemesh("up")
    net.host.weavemesh("up", "192.0.2.1")
    with ExitStack() as stack:
        client, server = (
            stack.enter_context(machine.call(lambda: socket.socket(type=socket.SOCK_DGRAM)))
            for machine in (net.host, net.near)
        )
        for end, port in ((client, 68), (server, 67)):
            end.settimeout(60)
            end.bind(("", port))
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        client.sendto(b"request", ("10.40.1.6", 67))
        assert server.recvfrom(100) == (b"request", (net.address, 68))
        for address in (net.address, "255.255.255.255"):
            server.sendto(b"ack", (address, 68))
            assert client.recv(100) == b"ack"


def join(net):
    share_secret(net.host, net.peer)
    net.peer.weavemesh("up")
    net.host.weavemesh("up", "192.0.2.1")


VPN = "ip link add vpn0 up type veth peer name vpn1; ip route add 10.0.0.0/8 dev vpn0 table 52"
OWN_RULES = {
    "throw": f"""{VPN}; ip rule add pref 5270 lookup 52
        ip route add throw 10.32.0.0/15 table 52; ip route add throw 10.40.0.0/16 table 52""",
    "exempting rule": f"{VPN}; ip rule add pref 100 lookup 52; ip rule add pref 90 to 10.32.0.0/12 lookup main",
    "goto": f"{VPN}; ip rule add pref 5270 lookup 52; ip rule add pref 5000 to 10.32.0.0/12 goto 32766",
    "late local table": "ip rule add pref 32765 lookup local; ip rule del pref 0",
    "source routing": """ip route add default via 10.40.1.1 table 100; ip rule add from 10.40.1.5 lookup 100
        ip route add 10.40.2.0/24 via 10.40.1.99""",
    "reverse path rule": """nft 'table inet wm_strict {
        chain in { type filter hook prerouting priority -150; fib saddr . iif oif missing drop; }; }'""",
}


@pytest.mark.long
@pytest.mark.parametrize("script", OWN_RULES.values(), ids=OWN_RULES)
def test_the_hosts_own_rules_keep_their_meaning(vpc, script):
    net = vpc("10.40.1")
    host = net.host
    host.run("sh", "-ec", script)
    assert connects(net.far, net.address) and resolves(host)
    join(net)
    here, there = host.add_pod("here"), net.peer.add_pod("there")
    assert connects(net.far, net.address) and resolves(host) and connects(here, net.address)
    for place in (here, host):
        wait_for_answer(place, str(there.ipv4))
    wait_until_well(host)


@pytest.mark.long
def test_a_router_that_is_added_again_stays_outside_the_tunnel(vpc):
    net = vpc("10.40.1")
    host = net.host
    join(net)

    def restart_link():
        host.run("sh", "-ec", "ip link set eth0 down; ip link set eth0 up; ip route add default via 10.40.1.1")
        assert "dev eth0" in host.ip("route", "show", "default")

    restart_link()
    wait_for_connection(net.far, net.address)
    host.weavemesh("stop")
    restart_link()
    wait_for_connection(net.near, net.address)
    host.weavemesh("up")
    wait_for_connection(net.far, net.address)


@pytest.mark.long
def test_a_router_in_the_range_can_report_a_smaller_mtu(lab):
    host, server = lab.machine("host"), lab.machine("server")
    router, hop = (lab.machine(name, forwarding=True) for name in ("router", "hop"))
    lab.wire(host, "eth0=192.168.1.5/24", router, "lan=192.168.1.1/24")
    lab.wire(router, "wan=10.40.9.1/24", hop, "eth0=10.40.9.2/24")
    lab.wire(hop, "eth1=203.0.113.1/24", server, "eth0=203.0.113.9/24")
    for machine, via in ((host, "192.168.1.1"), (router, "10.40.9.2"), (hop, "10.40.9.1"), (server, "203.0.113.1")):
        machine.ip("route", "add", "default", "via", via)
    hop.ip("link", "set", "eth1", "mtu", "1400")
    host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
    share_secret(host)
    host.weavemesh("up")
    assert host.add_pod("pod").answers("192.168.1.5")
    host.run("ping", "-c1", "-W1", "-Mdo", "-s1450", "203.0.113.9", check=False)
    assert "mtu 1400" in host.ip("route", "get", "203.0.113.9")


@pytest.mark.long
def test_a_false_router_gets_no_packets_from_the_hosts_mesh_address_even_without_the_guard(lab):
    one, two, _ = lab.lan("one", "two", "router")
    share_secret(one, two)
    two.weavemesh("up")
    one.weavemesh("up", "192.0.2.2")
    one.ip("route", "add", "198.51.100.0/24", "via", address_of(two), "dev", "eth0", "onlink")
    wait_until(lambda: address_of(two) in one.ip("rule"), what="the rule for the router")
    assert "dev wm0" in one.ip("route", "get", address_of(two), "from", address_of(one))
