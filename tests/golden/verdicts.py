"""Sends seeded packets through the tables that every packet meets, and stores what becomes of each.

The listings change with any edit of a rule. This file changes only if a packet is treated differently, so it stays as
it is when rules are rearranged.
"""

import json
from collections import defaultdict
from ipaddress import ip_address
from pathlib import Path
from random import Random

from tests.toolkit import sample_tables
from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.containers.dns import fallback, redirect
from weavemesh.containers.multicast import reports
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import claims
from weavemesh.linux.nftables.expressions import number
from weavemesh.policy.domains.table import TableSpec

PATH = Path(__file__).with_name("verdicts.jsonl")
_HOST, _WEB, _DB, _FAR = (
    tuple(map(str, pod.all())) for pod in (sample_tables.HOST, sample_tables.WEB, sample_tables.DB, sample_tables.FAR)
)
_OWN, _RESOLVER = ("192.0.2.1", "2001:db8::1"), ("198.51.100.7", "2001:db8:1::7")
_GRID = {
    "interface": ("-", "-", "lo", "wm0", "wm0", "wmvweb", "wmdevices", "cni0", "docker0", "eth0", "eth0", "eth0.7"),
    "address": (
        *(_WEB, _DB, _FAR, _FAR, _OWN, _OWN, _RESOLVER),
        ("10.33.0.5", "fe80::2"),
        ("172.21.0.7", "2001:db8:2:f000::7"),
        ("172.20.0.7", "2001:db8:2::7"),
        ("192.168.1.7", "2001:db8:3::7"),
        ("192.168.2.7", "2001:db8:4::7"),
        ("172.22.0.12", "fd22::12"),
    ),
    "protocol": ("tcp", "tcp", "tcp", "udp", "udp", "icmp"),
    "port": (3, 22, 53, 67, 68, 135, 6783, 6783),
}
"""The values from which packets are drawn. Addresses are pairs for IPv4 and IPv6, and repetition adds weight."""
_DNS_GRID = {
    "interface": ("-", "lo", "wm0", "wmvweb"),
    "address": (_WEB, _HOST, _RESOLVER, (str(GATEWAY_IPV4), "fe80::1")),
    "protocol": ("tcp", "udp", "udp", "sctp"),
    "port": (53, 53, 653, 654),
}
_INPUT_GRID = _GRID | {"interface": ("-", "-", "wm0", "docker0"), "protocol": ("tcp", "udp")}
_LOOKUPS_GRID = _DNS_GRID | {"interface": ("wmvweb", "eth0"), "address": (_WEB, _RESOLVER), "port": (53, 53, 80)}
_REPORTS_GRID = _DNS_GRID | {"protocol": ("igmp", "icmp", "icmp", "udp"), "port": (130, 131, 132, 143)}
_STATES = "new", "new", "established", "reply", "related", "invalid", "untracked"


def samples():
    """Return a table, its grid and the number of its packets, by name."""
    mesh, resolvers = sample_tables.MESH, frozenset(map(ip_address, _RESOLVER))
    pods, exposed = sample_tables.pod_filters()
    lookups = TableSpec(mesh=mesh, tunnel="wm0", resolvers=resolvers, held=frozenset(), queue=None)
    return {
        "pods": (pods.table(), _GRID, 2000),
        "pods, to the host": (pods.table(), _INPUT_GRID, 1000),
        "exposed pods": (exposed.table(), _GRID, 1000),
        "guard": (sample_tables.destinations().table(), _GRID, 1500),
        "guard of a node": (sample_tables.destinations().table(with_nodes=True), _GRID, 300),
        "dns": (redirect.table({GATEWAY_IPV4: 653, sample_tables.HOST.ipv4: 654}, tunnel="wm0"), _DNS_GRID, 1000),
        "fallback": (
            fallback.table(ip_address("127.0.0.53"), port=653, domains=(), names=(), mesh=mesh),
            _DNS_GRID,
            1000,
        ),
        "domains": (lookups.table(), _LOOKUPS_GRID, 500),
        "reports": (reports.table(), _REPORTS_GRID, 200),
    }


def packet(grid, seed):
    random = Random(seed)
    is_ipv6 = random.random() < 0.4
    iif, oif = (random.choice(grid["interface"]) for _ in range(2))
    source, destination, client = (random.choice(grid["address"])[is_ipv6] for _ in range(3))
    protocol, state = random.choice(grid["protocol"]), random.choice(_STATES)
    flags = (flag for flag in ("syn", "ack", "forged", "unrouted", "flood") if random.random() < 0.3)
    marks = {"meta": claims.NODE_MARK.mask, "ct": claims.FROM_MESH_MARK.mask}
    return Packet(
        *(iif, source, oif, destination, "icmpv6" if is_ipv6 and protocol == "icmp" else protocol),
        port=random.choice(grid["port"]),
        sport=random.choice(grid["port"]),
        flags=(state, *flags),
        target=client if random.random() < 0.2 else None,
        client=client if state == "related" else None,
        marks={kind: number(bit * (random.random() < 0.2)) for kind, bit in marks.items()},
    )


def outcome(sent, table):
    """Return the verdict, followed by what else has happened to the packet."""
    before = dict(sent.marks)
    words = (
        verdict(sent, table),
        *sent.effects,
        *(f"{kind}-mark" for kind in before if sent.marks[kind] != before[kind]),
    )
    return " ".join(words)


def write():
    """Write a line for each table and outcome other than `accept`, with the seeds of its packets."""
    lines = []
    for name, (table, grid, count) in samples().items():
        seeds = defaultdict(list)
        for seed in range(count):
            seeds[outcome(packet(grid, seed), table)].append(seed)
        lines += (json.dumps([name, text, seeds[text]]) for text in sorted(seeds) if text != "accept")
    PATH.write_text("".join(f"{line}\n" for line in lines))


def read():
    """Return the stored outcomes, by the table's name and the seed."""
    lines = map(json.loads, PATH.read_text().splitlines())
    return defaultdict(lambda: "accept", {(name, seed): text for name, text, seeds in lines for seed in seeds})
