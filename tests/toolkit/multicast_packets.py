"""Two hosts with the rules for multicast groups but without agents, and single packets of their pods.

The hosts are on one wire, which stands for the tunnel. All sockets belong to this process, which runs on one processor
meanwhile. So a denied packet needs no time-out: it has not arrived when later ones have.
"""

import os
import socket
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network, ip_address
from itertools import count
from typing import NamedTuple

from gossip import PeerName
from tests.toolkit.lab import Lab, Machine, NetworkNamespace, wait_until
from tests.toolkit.lab import Pod as LabPod
from tests.toolkit.policy_cases import IPV6_PREFIX
from weavemesh.containers.multicast import device, plan
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.pods.model import PodAddress
from weavemesh.linux import claims
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import Table
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import Policies

MESH = IPv4Network("10.32.0.0/12")
BLOCKS = IPv4Network("10.32.0.0/18"), IPv4Network("10.32.64.0/18")
"""Of the hosts, which have the first address."""
TUNNEL = "wm0"
LARGE = 4000
"""A datagram of this size has three fragments."""
_ETH_P_ALL, _SO_RCVBUFFORCE, _HOPS_MAX = 3, 33, 5
_tags = count(0x7761 << 48)


class Packet(NamedTuple):
    source: str
    group: str
    protocol: str = "UDP"
    """Or ICMP, for a ping."""
    port: int | None = 5000
    size: int = 16


def ipv6_of(address: str) -> str:
    return str(embedded_address(IPV6_PREFIX, IPv4Address(address)))


def new_tag() -> bytes:
    """Eight bytes like no others. A packet is filled with them, so each of its fragments ends with them."""
    return next(_tags).to_bytes(8)


def frame(source: str, group: str, tag: bytes, *, protocol: int = 17, header: bytes | None = None) -> bytes:
    """An Ethernet frame as a host would send it to all members of another one. Checksums are 0."""
    content = (struct.pack("!4H", 1024, 5000, 16, 0) if header is None else header) + tag
    ends = ip_address(source).packed + ip_address(group).packed
    if ":" in group:
        packet = b"\x86\xdd" + struct.pack("!IHBB", 6 << 28, len(content), protocol, 255) + ends
    else:
        packet = b"\x08\x00" + struct.pack("!BxH4xBB2x", 0x45, 20 + len(content), 1, protocol) + ends
    return bytes.fromhex("01005e010101 02ffffffffff") + packet + content


class Capture:
    """All frames of an interface; a context manager.

    On the tunnel, it can reorder fragments: frames that it still holds take another queue through VXLAN.
    """

    def __init__(self, place: NetworkNamespace, interface: str) -> None:
        self.socket = place.call(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK))
        self.socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 25)
        place.call(lambda: self.socket.bind((interface, _ETH_P_ALL)))
        self.arrived, self.left = Counter[bytes](), Counter[bytes]()
        """The frames by their last eight bytes, until the last `read`."""

    def __enter__(self) -> "Capture":
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def read(self) -> "Capture":
        with suppress(BlockingIOError):
            while True:
                content, (_, _, kind, *_) = self.socket.recvfrom(0xFFFF)
                (self.left if kind == socket.PACKET_OUTGOING else self.arrived)[content[-8:]] += 1
        return self


class GroupLab:
    """Each pod is named by its IPv4 address. The pods in `listeners` share a namespace on each host, and never send."""

    def __init__(self, lab: Lab, stack: ExitStack, senders: Sequence[str], listeners: Sequence[str] = ()) -> None:
        self._stack = stack
        self.hosts = one, two = lab.machine("one"), lab.machine("two")
        lab.wire(one, f"{TUNNEL}={BLOCKS[0][1]}/12", two, f"{TUNNEL}={BLOCKS[1][1]}/12")
        self.places: dict[str, NetworkNamespace] = {}
        self.captures: dict[str, Capture] = {}
        self.pods: dict[str, Pod] = {}
        self._vxlan = {}
        for host, block in zip(self.hosts, BLOCKS, strict=True):
            host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
            self._add_pods(host, *([pod for pod in pods if ip_address(pod) in block] for pods in (senders, listeners)))
            # /proc/sys/net is that of the calling thread's namespace.
            self._vxlan[host] = host.call(partial(device.make, block[1], [block[1] for block in BLOCKS]))
            host.call(device.start)
        assert one.answers(str(BLOCKS[1][1]))
        self._loopback = self.open(one, socket.AF_INET, socket.SOCK_DGRAM)
        self._loopback.bind(("127.0.0.1", 0))
        self._senders: dict[tuple[str, str], socket.socket] = {}
        self.tables: dict[Machine, Sequence[Table | None]] = dict.fromkeys(self.hosts, (None, None))
        self.restart()

    def restart(self, *, is_enforced: bool = True) -> None:
        self._planners = {host: plan.Planner(interface=TUNNEL, is_enforced=is_enforced) for host in self.hosts}

    def _add_pods(self, host: Machine, senders: Sequence[str], listeners: Sequence[str]) -> None:
        names = {pod: f"wm-{pod}" for pod in senders} | dict.fromkeys(listeners, "wm-listeners")
        lines = [f"netns add {name}" for name in {*names.values()}]
        for number, name in enumerate(names.values()):
            lines += [f"link add wmv{number} up type veth peer name eth{number} netns {name}"]
        host.run("ip", "-batch", "-", stdin="\n".join(lines))
        inside: dict[str, list[str]] = {}
        for number, (pod, name) in enumerate(names.items()):
            inside.setdefault(name, []).append(f"link set eth{number} up")
            if pod in senders:
                inside[name] += [f"address add {pod} dev eth{number}", f"route add default dev eth{number}"]
                inside[name] += [f"address add {ipv6_of(pod)} dev eth{number} nodad"]
        for name, lines in inside.items():
            host.run("ip", "-netns", name, "-batch", "-", stdin="\n".join(lines))
        for number, (pod, name) in enumerate(names.items()):
            place = self.places[pod] = self.places[ipv6_of(pod)] = LabPod(host, name)
            self.captures[pod] = self._stack.enter_context(Capture(place, f"eth{number}"))
            index = host.call(partial(socket.if_nametoindex, f"wmv{number}"))
            address = PodAddress(IPv4Address(pod), embedded_address(IPV6_PREFIX, IPv4Address(pod)))
            self.pods[pod] = Pod(f"wmv{number}", index, 1500, address)
            if pod in senders:
                wait_until(partial(_has_route_for_groups, place), what="the route for IPv6 groups")

    def open(self, place: NetworkNamespace, *kind: int) -> socket.socket:
        """A socket that is closed with the lab."""
        return self._stack.enter_context(place.call(lambda: socket.socket(*kind)))

    def enforce(
        self, policies: Policies, entries: Mapping[str, Entry], members: Mapping[str, tuple[int, Collection[str]]]
    ) -> None:
        """Do what the agents do. Pods without an entry are unknown. Each member has a slot and groups."""
        hosts = {}
        for host, block in zip(self.hosts, BLOCKS, strict=True):
            own = tuple(
                Member(IPv4Address(pod), slot, tuple(ip_address(group).packed for group in groups))
                for pod, (slot, groups) in members.items()
                if ip_address(pod) in block and groups
            )
            known = {entry.address: entry for entry in entries.values() if entry.address in block}
            hosts[PeerName(host.name)] = HostMembers(PeerName(host.name), block[1], (block,), own, 1500, known)
        for host, own_host in zip(self.hosts, hosts.values(), strict=True):
            pods = [pod for pod in self.pods.values() if pod.address.ipv4 in own_host.blocks[0]]
            facts = plan.Facts(
                own=own_host,
                hosts=hosts,
                pods=pods,
                compiled=_compiled(
                    policies, hosts, {pod.address.ipv4: entries.get(str(pod.address.ipv4)) for pod in pods}
                ),
                prefix=IPV6_PREFIX,
                vxlan=self._vxlan[host],
            )
            tables = self._planners[host].tables(facts)
            for table, before in zip(tables, self.tables[host], strict=True):
                host.call_async(partial(ruleset.apply, table, before))
            self.tables[host] = tables

    def counted(self, host: Machine, chain: str, table: str = claims.COPIES.name) -> int:
        family = "netdev" if table == claims.COPIES.name else "inet"
        return host.call_async(partial(ruleset.counted, table, chain, family=family))

    def send(self, packet: Packet) -> bytes:
        """Returns its tag."""
        tag, is_ipv6 = new_tag(), ":" in packet.source
        if (sender := self._senders.get((packet.source, packet.protocol))) is None:
            kind = (socket.SOCK_DGRAM,) if packet.protocol == "UDP" else (socket.SOCK_RAW, 58 if is_ipv6 else 1)
            sender = self.open(self.places[packet.source], socket.AF_INET6 if is_ipv6 else socket.AF_INET, *kind)
            sender.bind((packet.source, 0))
            self._senders[packet.source, packet.protocol] = sender
        header = b"" if packet.protocol == "UDP" else bytes([128 if is_ipv6 else 8, *bytes(7)])
        sender.sendto(header + tag * (packet.size // 8), (packet.group, packet.port or 0))
        self._settle()
        return tag

    def reached(self, tag: bytes) -> dict[str, int]:
        """The pods that have got frames with this tag in a block `in_order`, and how many."""
        return {pod: capture.arrived[tag] for pod, capture in self.captures.items() if capture.arrived[tag]}

    def wrong(self, packets: Iterable[Packet], receivers: Callable[[Packet], Collection[str]]) -> list[str]:
        """Send them. Return those of which not exactly these pods have got each fragment once."""
        with self.in_order():
            tags = {packet: self.send(packet) for packet in packets}
        wrong = []
        for packet, tag in tags.items():
            expected = dict.fromkeys(receivers(packet), 3 if packet.size == LARGE else 1)
            if (reached := self.reached(tag)) != expected:
                wrong.append(f"{packet} reaches {reached}, not {expected}")
        return wrong

    @contextmanager
    def in_order(self) -> Iterator[None]:
        """At the end of the block, the captures have all packets that were sent in it, or never will."""
        processors = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(processors)})
        try:
            yield
            self._settle()
        finally:
            os.sched_setaffinity(0, processors)
        for capture in self.captures.values():
            capture.read()

    def _settle(self) -> None:
        for _ in range(_HOPS_MAX):  # on each hop, packets wait behind those that were sent earlier
            self._loopback.sendto(b"?", self._loopback.getsockname())
            self._loopback.recv(1)


def _has_route_for_groups(place: NetworkNamespace) -> bool:
    return "ff00::/8" in place.run("ip", "-6", "route", "show", "table", "local").stdout


def _compiled(
    policies: Policies, hosts: Mapping[PeerName, HostMembers], own: Mapping[IPv4Address, Entry | None]
) -> CompiledPolicies:
    rules, networks = PolicyRules(is_enforced=True), (MESH, embedded_network(IPV6_PREFIX, MESH))
    rules.set_mesh(networks)
    rules.set_policies(policies)
    for peer, host in hosts.items():
        rules.set_pods(peer, list(host.entries.values()))
    rules.set_own(own)
    table = rules.table()
    return CompiledPolicies(policies, networks, own, rules.numbers, table.groups if table else {})
