"""Forwards encrypted packets between pairs of peers in the kernel, using stateless nftables rules.

In prerouting, a packet that arrives at a relay port from a known source is marked with its pair and direction. The mark
selects the new destination, which is the endpoint of the other peer, and the port at which that peer knows this host.
The pair's number then leaves the mark, because the host's routing rules may give those bits a meaning of their own.
The source address changes only in postrouting, because the kernel drops incoming packets that have a local one.

No connection is tracked, nothing is decrypted, and no packet reaches a process. Connectivity checks are not forwarded,
because they are meant for the agent. All other packets to the relay ports are discarded, because no socket listens
there.

The rules never change: pairs are map elements, so adding a pair only adds elements. The kernel keeps forwarding after
the agent exits. `relay` decides which pairs exist.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence, Sized
from contextlib import suppress
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import kernel_features, ruleset
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.linux.sysctl import PROC_SYS
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.relay_server.relay import End, Forwarding

ALLOCATIONS_REFRESHED_S: Final = 6.0
"""How long a restarted relay waits for peers to refresh their allocations before it checks whether all have done so.

Peers refresh their allocations every 5 s.
"""
ADOPTION_ROUNDS_MAX: Final = 3
"""Number of times that a restarted relay waits that long before it drops the pairs that are still missing."""

_MARKS: Final = range(claims.RELAYED + 1, claims.RELAYED + claims.RELAY_PAIR_MARK.mask + 1)
_RESERVED: Final = PROC_SYS / "net/ipv4/ip_local_reserved_ports"
_FAMILIES: Final[tuple[tuple[int, nft.DataType, nft.Field, nft.Field], ...]] = (
    (4, nft.IPV4_ADDR, "ip saddr", "ip daddr"),
    (6, nft.IPV6_ADDR, "ip6 saddr", "ip6 daddr"),
)

Direction = tuple[PeerName, PeerName]
"""One direction of a relayed pair, as (sender, receiver)."""


class Traffic(Struct, frozen=True):
    """The traffic that this host has relayed between two peers, summed over both directions."""

    packets: int
    byte_count: int


class KernelRelay:
    """Declares the nftables table through which the kernel relays packets between other peers. Run its `guard`."""

    def __init__(self) -> None:
        self.guard = NftTableGuard(claims.RELAY, kernel=HostKernel())
        self._ends: dict[Direction, tuple[End, End]] = {}
        self._marks: dict[Direction, int] = {}
        self._table: nft.Table | None = None
        self._has_old_table = False
        """True while the kernel has the table of the previous agent."""

    async def adopt(self, pairs: Callable[[], Sized]) -> None:
        """If the agent's previous run left forwarding rules, wait for the relayed peers to refresh their allocations.

        `pairs` returns the pairs of peers that have done so. The old rules stay until the next call to `forward`.
        """
        with suppress(NftablesError):
            if claims.RELAY.name in await asyncio.to_thread(ruleset.tables):
                self._has_old_table = True
                ends = await ruleset.count_elements(claims.RELAY.name, "to_port")
                # Give peers several chances to refresh their relay allocations, because a request can be lost or late.
                # The drawback is that if an old peer has gone away, relaying for new peers starts two intervals later.
                for _ in range(ADOPTION_ROUNDS_MAX):
                    await asyncio.sleep(ALLOCATIONS_REFRESHED_S)
                    if 2 * len(pairs()) >= ends:
                        return

    async def forward(self, pairs: Sequence[Forwarding]) -> bool:
        """Make the kernel relay packets between exactly these pairs of peers, and return whether it does."""
        ends = {(pair.first_name, pair.second_name): (pair.first, pair.second) for pair in pairs}
        ends |= {(pair.second_name, pair.first_name): (pair.second, pair.first) for pair in pairs}
        if ends != self._ends or self._has_old_table:
            if ends and not self._ends:
                _reserve_ports()
            marks = {direction: mark for direction, mark in self._marks.items() if direction in ends}
            used = set(marks.values())
            free = (mark for mark in _MARKS if mark not in used)
            marks |= {direction: next(free) for direction in ends if direction not in marks}
            self._ends, self._marks, self._has_old_table = ends, marks, False
            self._table = _table({marks[direction]: both for direction, both in ends.items()}) if ends else None
            self.guard.declare(self._table)
        return not ends or await self.guard.wait_attempted()

    async def traffic(self) -> Mapping[Direction, Traffic]:
        """Map each pair of relayed peers, as two names in sorted order, to the traffic forwarded between them.

        Raises NftablesError if the table cannot be read.
        """
        # Copy the references to `_table` and `_ends`, because a concurrent call to `forward` may replace both while the
        # counters are being read.
        table = self._table
        ends = self._ends
        if table is None or not await self.guard.wait_attempted():
            return {}
        counted = await ruleset.counters(table, "from4") | await ruleset.counters(table, "from6")
        totals: dict[Direction, Traffic] = {}
        for (sender, receiver), (end, _) in ends.items():
            pair = (min(sender, receiver), max(sender, receiver))
            before = totals.get(pair, Traffic(0, 0))
            packets, byte_count = counted[_source(end)]
            totals[pair] = Traffic(before.packets + packets, before.byte_count + byte_count)
        return totals


def _source(end: End, port: int | None = None) -> tuple[nft.Value, ...]:
    """Return the nftables map key for a relayed peer's packets: source address, source port and destination port.

    The values come from `end`, except that `port` replaces the destination port if given.
    """
    return end.source.address, end.source.port, port or end.local.port


def _table(directions: Mapping[int, tuple[End, End]]) -> nft.Table:
    """Build the relay's nftables table.

    `directions` maps each packet mark to the endpoints of the peer that sends such packets and of the peer that
    receives them.
    """
    connectivity_check = nft.match("@th,64,32", int.from_bytes(MAGIC)), nft.NOTRACK, nft.ACCEPT
    arriving: list[nft.Rule] = [connectivity_check]
    leaving: list[nft.Rule] = []
    without_pair = nft.set_mark(0, claims.RELAY_PAIR_MARK.mask)
    is_relayed = nft.meta_mark(claims.RELAYED, claims.RELAYED_MARK.mask)
    maps = [
        nft.Map(
            "to_port", (nft.MARK,), nft.INET_SERVICE, {(mark,): to.source.port for mark, (_, to) in directions.items()}
        ),
        nft.Map(
            "as_port", (nft.MARK,), nft.INET_SERVICE, {(mark,): to.local.port for mark, (_, to) in directions.items()}
        ),
    ]
    for version, address, saddr, daddr in _FAMILIES:
        ours = {mark: ends for mark, ends in directions.items() if ends[0].source.address.version == version}
        sources = {_source(end, end.earlier_port): mark for mark, (end, _) in ours.items() if end.earlier_port}
        sources |= {_source(end): mark for mark, (end, _) in ours.items()}
        key = address, nft.INET_SERVICE, nft.INET_SERVICE
        maps += [
            nft.Map(f"from{version}", key, nft.MARK, sources, has_counters=True),
            nft.Map(
                f"to{version}", (nft.MARK,), address, {(mark,): to.source.address for mark, (_, to) in ours.items()}
            ),
            nft.Map(f"source{version}", key, address, {_source(to): to.local.address for _, to in ours.values()}),
        ]
        known = nft.set_mark_by(f"from{version}", saddr, "udp sport", "udp dport"), nft.NOTRACK
        onwards = nft.set_by_mark(daddr, f"to{version}"), nft.set_by_mark("udp dport", "to_port")
        arriving.append((*known, *onwards, nft.set_by_mark("udp sport", "as_port"), without_pair, nft.ACCEPT))
        leaving.append((is_relayed, nft.set_by(saddr, f"source{version}", daddr, "udp dport", "udp sport")))
    to_this_host: list[nft.Part] = [nft.FIB_DADDR_TYPE_LOCAL]
    if not kernel_features.has(kernel_features.FIB):
        own = {end.local.address for end, _ in directions.values()}
        maps += [
            nft.set_of(f"own{version}", kind, (ip for ip in own if ip.version == version))
            for version, kind, _, _ in _FAMILIES
        ]
        to_this_host = [nft.is_in(daddr, f"own{version}") for version, _, _, daddr in _FAMILIES]
    to_relay = tuple((nft.match("udp dport", RELAY_PORTS), is_own, nft.goto("arriving")) for is_own in to_this_host)
    answer = nft.match("udp sport", RELAY_PORTS), nft.NOTRACK
    chains = (
        nft.Chain("arriving", tuple(arriving)),
        nft.base_chain(claims.RELAY_ARRIVING, to_relay),
        nft.base_chain(claims.RELAY_LEAVING, leaving),
        nft.base_chain(claims.RELAY_OUTPUT, (answer,)),
    )
    return nft.Table(claims.RELAY.name, chains, tuple(maps))


def _reserve_ports() -> None:
    """Exclude the relay ports from the ephemeral port range. Errors are ignored, since collisions are unlikely."""
    try:
        held = _RESERVED.read_text(encoding="ascii").strip()
        wanted = f"{RELAY_PORTS.start}-{RELAY_PORTS.stop - 1}"
        if wanted not in held.split(","):
            _RESERVED.write_text(",".join(filter(None, (held, wanted))), encoding="ascii")
    except OSError:
        return
