"""Builds the nftables table that delivers the pods' DNS traffic to the agent. This module does no I/O.

- `questions` logs datagrams to resolvers in batches, before destination NAT, and lets them pass.
- `answers` sees packets from resolvers after source NAT, as the pod does. It considers only replies in tracked
  connections, and untracked packets from this host, such as those of NodeLocal DNSCache.
- `hold` queues the responses to pods that have domain rules. Responses bypass the queue if no agent is running, and
  also if the agent is frozen: its heartbeats then stop renewing the element in the set `alive`.
- `resent` keeps conntrack from changing the port of a response that the agent sends again (see `resend`).
- The lookups of other pods are only logged, in batches and with a lower rate limit.

The agent's own DNS server is not among the resolvers, because it reports its responses itself. So a packet that claims
to come from that server is never read, and can allow nothing.

Responses are held in a queue rather than logged and dropped, because a DNS server on this host would get a send error
for each dropped packet.
"""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Field, Map, Rule, Table

QUESTION, ANSWER = "question", "answer"
"""NFLOG prefixes for DNS queries and responses."""
ALIVE: Final = b"weavemesh: alive"
"""Payload that identifies the agent's heartbeat datagram, at most 16 bytes.

A packet mark cannot identify the heartbeat, because other programs alter marks.
"""
ALIVE_S: Final = 2
"""How long after the agent's last heartbeat the kernel stops queueing DNS responses for it, and delivers them directly.

This is shorter than the time after which a client repeats its query: 2.5 s for musl, and 5 s for glibc.
"""
HELD_PER_S, HELD_BURST = 2750, 5000
"""Rate limit and burst size, in packets, for the intercepted DNS responses to one pod. Excess packets are dropped.

The kernel drops them silently, so this is above the limit in `reader`, which `weavemesh status` reports.
"""
ASKED_PER_S, ASKED_BURST = 4000, 16_000
"""Rate limit and burst size for logging such a pod's queries. With a search list, most queries find no records.

All pods share the log, so even the agent of a busy host must read faster than this. Otherwise a flood would displace
the queries of other pods.
"""
LOGGED_PER_S, LOGGED_BURST = 50, 500
"""Rate limit for copying a pod's DNS packets to the agent, if the pod's policies allow no domain names.

Excess packets are delivered without being copied.
"""
ALL_LOGGED_PER_S: Final = 1000
"""Combined rate limit for logging the DNS packets of all pods without domain rules."""

_LOG: Final = claims.DOMAINS_LOG.value
_QUESTION_BYTES: Final = 400
"""Number of bytes logged per query, enough for the headers and the longest name."""
_ANSWER_BYTES: Final = 1500
_RATE_S: Final = 10
"""Idle time after which the kernel discards a pod's rate limiter."""
_NO_RECORDS: Final = *nft.l4proto("udp"), *nft.carried(14, bytes(2))
"""Matches UDP responses without answer records, which is what most names on a search list get."""
_RESENT: Final = nft.meta_mark(claims.RESENT, claims.RELAYED_MARK.mask), nft.match("udp sport", DNS_PORT), nft.NOTRACK
"""The port spares the packets of other programs that use the same bits of the mark."""


class _Version(Struct, frozen=True):
    """The nftables names and fields for one address family."""

    number: int
    suffix: str
    type: nft.DataType
    saddr: Field
    daddr: Field


_VERSIONS: Final = (
    _Version(4, "", nft.IPV4_ADDR, "ip saddr", "ip daddr"),
    _Version(6, "-6", nft.IPV6_ADDR, "ip6 saddr", "ip6 daddr"),
)


class TableSpec(Struct, frozen=True, kw_only=True):
    """The inputs for building the nftables table that passes the pods' DNS traffic to the agent."""

    mesh: tuple[IPNetwork, ...]
    tunnel: str
    resolvers: frozenset[IPAddress]
    held: frozenset[IPAddress]
    """The addresses of the pods whose DNS responses must wait until the firewall allows the resolved IP addresses."""
    queue: nft.Part | None
    """The nftables statement that sends a DNS response to the agent's netfilter queue. None if no responses are queued.
    """
    has_fib: bool = True
    bridged: frozenset[IPAddress] = frozenset()
    """The addresses of containers on Docker's bridges."""

    def table(self) -> Table:
        """Build the nftables table that passes the pods' DNS traffic to the agent."""
        local = nft.CT_STATE_UNTRACKED, nft.FIB_SADDR_TYPE_LOCAL if self.has_fib else nft.FROM_OWN_SOCKET
        answers = nft.match("th sport", DNS_PORT), nft.goto("by-protocol")
        alive = nft.update_with("udp sport", DNS_PORT, "alive")
        renew = nft.oifname("lo"), nft.l4proto("udp"), nft.carried(8, ALIVE), alive, nft.DROP
        from_53 = (
            (nft.is_in(version.saddr, f"resolvers{version.suffix}"), *real, nft.goto("from-resolver"))
            for version in _VERSIONS
            for real in ((nft.CT_DIRECTION_REPLY,), local)
        )
        questions = (
            (nft.is_in(version.daddr, f"resolvers{version.suffix}"), nft.goto("asked")) for version in _VERSIONS
        )
        chains = (
            # This chain runs after the chain that drops packets with a spoofed source.
            nft.base_chain(claims.DOMAIN_QUERIES, ((nft.match("udp dport", DNS_PORT), nft.goto("to-53")),)),
            Chain("to-53", tuple(questions)),
            Chain("asked", tuple(self._asked())),
            nft.base_chain(claims.DOMAIN_RESPONSES, (answers, *([renew] if self.queue else []))),
            Chain("by-protocol", tuple((nft.l4proto(name), nft.goto("from-53")) for name in ("udp", "tcp"))),
            Chain("from-53", tuple(from_53)),
            Chain("from-resolver", tuple(self._from_resolver())),
            Chain("hold", tuple(self._hold())),
            Chain("log-question", (_logged(QUESTION, _QUESTION_BYTES),)),
            Chain("log-answer", (_logged(ANSWER, _ANSWER_BYTES),)),
            # A starting agent has no queue yet. It must keep this chain all the same, or it would lose the responses
            # that the previous table queues meanwhile.
            *([nft.base_chain(claims.DOMAIN_RESENT, (_RESENT,))] if self.held else []),
        )
        return Table(claims.DOMAINS.name, chains, tuple(self._sets()))

    def _sets(self) -> Iterator[Map]:
        yield Map("alive", (nft.INET_SERVICE,), None, timeout_s=ALIVE_S)
        for version in _VERSIONS:
            yield nft.set_of(f"resolvers{version.suffix}", version.type, _of(version, self.resolvers))
            yield nft.set_of(f"held{version.suffix}", version.type, _of(version, self.held))
            if self.bridged:
                yield nft.set_of(f"bridged{version.suffix}", version.type, _of(version, self.bridged))
            for name in ("held-questions", "held-answers", "questions", "answers"):
                yield Map(f"rate-{name}{version.suffix}", (version.type,), None, timeout_s=_RATE_S)

    def _asked(self) -> Iterator[Rule]:
        yield nft.iifname(self.tunnel), nft.ACCEPT
        for version in _VERSIONS:
            is_held = nft.is_in(version.saddr, f"held{version.suffix}")
            within = nft.limit_by(version.saddr, f"rate-held-questions{version.suffix}", ASKED_PER_S, burst=ASKED_BURST)
            yield is_held, within, nft.log(_LOG, QUESTION, packet_bytes=_QUESTION_BYTES), nft.ACCEPT
        for version, network in self._networks():
            within = nft.limit_by(version.saddr, f"rate-questions{version.suffix}", LOGGED_PER_S, burst=LOGGED_BURST)
            yield nft.saddr(network), within, nft.goto("log-question")
            if self.bridged:
                yield nft.is_in(version.saddr, f"bridged{version.suffix}"), within, nft.goto("log-question")

    def _from_resolver(self) -> Iterator[Rule]:
        yield _NO_RECORDS, nft.ACCEPT
        for version in _VERSIONS:
            yield nft.is_in(version.daddr, f"held{version.suffix}"), nft.is_in("th sport", "alive"), nft.goto("hold")
        for name in (self.tunnel, "lo"):
            yield nft.oifname(name), nft.ACCEPT
        for version, network in self._networks():
            within = nft.limit_by(version.daddr, f"rate-answers{version.suffix}", LOGGED_PER_S, burst=LOGGED_BURST)
            yield nft.daddr(network), within, nft.goto("log-answer")
            if self.bridged:
                yield nft.is_in(version.daddr, f"bridged{version.suffix}"), within, nft.goto("log-answer")

    def _hold(self) -> Iterator[Rule]:
        if self.queue is None:
            return
        for version in _VERSIONS:
            over = nft.limit_by(
                version.daddr, f"rate-held-answers{version.suffix}", HELD_PER_S, burst=HELD_BURST, is_over=True
            )
            yield over, nft.COUNTER, nft.DROP
        # The resolver's SYN is only logged, not queued, because the agent needs nothing but its initial sequence
        # number.
        yield nft.TCP_FLAGS_SYN, nft.log(_LOG, ANSWER, packet_bytes=_ANSWER_BYTES, at_once=True), nft.ACCEPT
        # The agent must see a DNS query before it sees the response, but the query may still be waiting in an NFLOG
        # batch. Flush that batch by logging the first byte of the response; the agent ignores this extra log entry.
        yield nft.log(_LOG, "held", packet_bytes=1, at_once=True), self.queue

    def _networks(self) -> Iterator[tuple[_Version, IPNetwork]]:
        return (
            (version, network) for version in _VERSIONS for network in self.mesh if network.version == version.number
        )


def _logged(prefix: str, packet_bytes: int) -> Rule:
    return nft.limit(ALL_LOGGED_PER_S), nft.log(_LOG, prefix, packet_bytes=packet_bytes)


def _of(version: _Version, addresses: Collection[IPAddress]) -> list[IPAddress]:
    return [address for address in addresses if address.version == version.number]
