"""What a small packet costs, beside plain routing, Docker and Flannel: python -m tests.bench.packet_cost [ROUNDS]

Each network has two hosts of its own, on which a container sends 64-byte datagrams of an established flow to its
neighbour, and to a container on the other host. VXLAN takes WireGuard's place, so that no encryption hides the cost,
and the sender's thread does the work of both hosts. Its CPU time is taken in turns of a few milliseconds, because the
speed of a busy machine changes from second to second.

Real agents write weavemesh's rules, and are then killed. The other networks are built by hand in their cheapest form:
Docker's bridge without br_netfilter, so that its frames meet no rule, and Flannel's bridge with the rules of its
nftables mode, without those of kube-proxy.
"""

import os
import random
import socket
import statistics
import sys
import time
from functools import partial
from ipaddress import ip_address
from typing import NamedTuple

from tabulate import tabulate

from tests.bench.throughput import ratio
from tests.toolkit.agent import kill_agent, share_secret, start_mesh
from tests.toolkit.lab import Lab, Pod, wait_until

ROUNDS, TRIES, PACKETS = 100, 3, 300
"""In each round, the fastest try of each flow counts."""
PORT, TUNNEL_PORT = 9000, 6783
PATHS = "on one host", "through the tunnel"
DOCKER, FLANNEL = "Docker's bridge", "Flannel's rules"
POLICIES = """
policies:
  web: {for: app=web, out: [{to: app=db, ports: udp/9000}]}
  db: {for: app=db, in: [{from: app=web, ports: udp/9000}]}
"""
FLANNEL_RULES = """
table {ip} flannel {{
    chain forward {{
        type filter hook forward priority filter
        {ip} saddr {cluster} accept
        {ip} daddr {cluster} accept
    }}
    chain postrtg {{
        type nat hook postrouting priority srcnat
        meta mark 0x4000 return
        {ip} saddr {subnet} {ip} daddr {cluster} return
        {ip} saddr {cluster} {ip} daddr {subnet} return
        {ip} saddr != {subnet} {ip} daddr {cluster} return
        {ip} saddr {cluster} {ip} daddr != {multicast} masquerade fully-random
        {ip} saddr != {cluster} {ip} daddr {cluster} masquerade fully-random
    }}
}}
"""


class Container(NamedTuple):
    pod: Pod
    addresses: tuple
    """Its IPv4 and its IPv6 address."""


def hosts(lab):
    one, other = lab.machine("one"), lab.machine("other")
    lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
    return one, other


def batch(machine, lines, *options):
    machine.run("ip", *options, "-batch", "-", stdin="\n".join(lines))


def add_vxlan(machine, *, own, other, far):
    """`own` and `other` are the numbers of the hosts on their network, and `far` has the addresses behind the tunnel.

    As with WireGuard, both ends use one port, so that conntrack sees an established flow.
    """
    ports = f"dstport {TUNNEL_PORT} srcport {TUNNEL_PORT} {TUNNEL_PORT + 1}"
    lines = [f"link add wm0 address 2:0:0:0:0:{own} up type vxlan id 1 {ports} remote 192.0.2.{other}"]
    for address in far:
        lines += f"route add {address} dev wm0", f"neighbour add {address} lladdr 2:0:0:0:0:{other} dev wm0"
    batch(machine, lines)


def replace_tunnel(machine, *, own, other, far):
    machine.ip("link", "delete", "wm0")
    wait_until(lambda: not machine.processes("wireguard-go"), what="wireguard-go to release its port")
    add_vxlan(machine, own=own, other=other, far=far)


def join(client, server, add_tunnel):
    add_tunnel(client.pod.machine, own=1, other=2, far=server.addresses)
    add_tunnel(server.pod.machine, own=2, other=1, far=client.addresses)


def weavemesh(lab, *, policies=None):
    """Return a client, its neighbour, and a server on the other host."""
    machines = one, other = hosts(lab)
    share_secret(one, other)
    start_mesh(one, other)
    for machine in machines if policies else ():
        machine.apply_policy(policies)
    containers = []
    for machine, name, app in ((one, "client", "web"), (one, "neighbour", "db"), (other, "server", "db")):
        pod, addresses = machine.add_container(name, {"app": app})
        containers.append(Container(pod, tuple(map(ip_address, addresses))))
    client, _, server = containers
    for address in server.addresses:
        wait_until(partial(client.pod.reaches, str(address), PORT, protocol="udp", seconds=1), what="the server")
    for machine in machines:
        kill_agent(machine)
    join(client, server, replace_tunnel)
    return containers


def by_hand(lab, *, has_bridge, has_flannel=False):
    """The same without agents. Host N has the subnets 10.244.N.0/24 and fd00:0:0:N::/64."""
    machines = hosts(lab)
    for number, machine in enumerate(machines, start=1):
        machine.run("sysctl", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        if has_bridge:
            batch(machine, ["link add wmbridge up type bridge", *gateway("wmbridge", number)])
            machine.run("sysctl", *(f"net.bridge.bridge-nf-call-{ip}tables={has_flannel:d}" for ip in ("ip", "ip6")))
        if has_flannel:
            for ip, cluster, subnet, multicast in (
                ("ip", "10.244.0.0/16", f"10.244.{number}.0/24", "224.0.0.0/4"),
                ("ip6", "fd00::/48", f"fd00:0:0:{number}::/64", "ff00::/8"),
            ):
                machine.nft(FLANNEL_RULES.format(ip=ip, cluster=cluster, subnet=subnet, multicast=multicast))
    client, neighbour, server = (
        add_container(machines[host - 1], host=host, number=number, has_bridge=has_bridge)
        for host, number in ((1, 2), (1, 3), (2, 2))
    )
    join(client, server, add_vxlan)
    return client, neighbour, server


def addresses_on(host, number):
    return ip_address(f"10.244.{host}.{number}"), ip_address(f"fd00:0:0:{host}::{number}")


def gateway(interface, host, *, lengths=(24, 64)):
    ipv4, ipv6 = (f"{address}/{length}" for address, length in zip(addresses_on(host, 1), lengths, strict=True))
    return f"address add {ipv4} dev {interface}", f"address add {ipv6} dev {interface} nodad"


def add_container(machine, *, host, number, has_bridge):
    pod, veth = machine.add_netns(f"wm{number}"), f"wmveth{number}"
    ipv4, ipv6 = addresses = addresses_on(host, number)
    outside = [f"link add {veth} up type veth peer name eth0 netns {pod.name}"]
    if has_bridge:
        outside.append(f"link set {veth} master wmbridge")
    else:
        outside += *gateway(veth, host, lengths=(32, 128)), *(f"route add {ip} dev {veth}" for ip in addresses)
    batch(machine, outside)
    own = (f"{ipv4}/24", f"{ipv6}/64") if has_bridge else addresses
    inside = ["link set eth0 up", f"address add {own[0]} dev eth0", f"address add {own[1]} dev eth0 nodad"]
    inside += (f"route add default via {router} dev eth0 onlink" for router in addresses_on(host, 1))
    batch(machine, inside, "-n", pod.name)
    return Container(pod, addresses)


def established(client, server, address):
    """Return the two sockets of a UDP flow that has had a reply."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    sender, receiver = (pod.call(lambda: socket.socket(family, socket.SOCK_DGRAM)) for pod in (client, server))
    receiver.bind((str(address), PORT))
    sender.connect((str(address), PORT))
    for end in (sender, receiver):
        end.settimeout(10)
    sender.send(b"hello")
    receiver.sendto(*receiver.recvfrom(100))
    sender.recv(100)
    # With a timeout, Python polls before it sends.
    sender.settimeout(None)
    return sender, receiver


def sender_s(sender, _receiver):
    """Return the sender's CPU time for a packet. The receiver's socket overflows."""
    content, began = bytes(64), time.thread_time()
    for _ in range(PACKETS):
        sender.send(content)
    return (time.thread_time() - began) / PACKETS


def overflowed(container, version):
    """Return how many datagrams have arrived at this container's socket while it was full."""
    sockets = container.pod.run("cat", "/proc/self/net/udp6" if version == 6 else "/proc/self/net/udp").stdout
    return int(sockets.split()[-1])


def measure(networks, *, version, rounds):
    """Return the table for one address family. `networks` has the three containers of each network."""
    servers = {(name, path): ends[1 + number] for name, ends in networks.items() for number, path in enumerate(PATHS)}
    # Docker's bridge ends at its host.
    servers.pop((DOCKER, PATHS[1]), None)
    flows = {
        (name, path): established(networks[name][0].pod, server.pod, server.addresses[version == 6])
        for (name, path), server in servers.items()
    }
    times = {flow: [] for flow in flows}
    for _ in range(rounds):
        for flow in random.sample(list(flows), len(flows)):
            times[flow].append(min(sender_s(*flows[flow]) for _ in range(TRIES)))
    for flow, server in servers.items():
        assert overflowed(server, version) > 0.95 * (rounds - 1) * TRIES * PACKETS, f"packets were lost: {flow}"

    def cells(name, path):
        if (name, path) not in times:
            return "", ""
        own = times[name, path]
        return f"{statistics.median(own) * 1e6:.2f}", "" if name == FLANNEL else ratio(own, times[FLANNEL, path])

    rows = [(name, *(cell for path in PATHS for cell in cells(name, path))) for name in networks]
    headers = f"IPv{version}", *(header for path in PATHS for header in (f"µs {path}", "of Flannel"))
    return tabulate(rows, headers=headers, disable_numparse=True)


def main(rounds=ROUNDS):
    with Lab() as lab:
        networks = {
            "plain routing": by_hand(lab, has_bridge=False),
            DOCKER: by_hand(lab, has_bridge=True),
            FLANNEL: by_hand(lab, has_bridge=True, has_flannel=True),
            "weavemesh": weavemesh(lab),
            "weavemesh with policies": weavemesh(lab, policies=POLICIES),
        }
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        for version in (4, 6):
            print(measure(networks, version=version, rounds=rounds), end="\n\n")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
