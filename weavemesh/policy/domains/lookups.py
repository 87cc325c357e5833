"""Tracks the DNS lookups of one pod, and identifies genuine responses from resolvers. This module does no I/O.

- UDP: a response is trusted once, and only if the pod sent the same question with the same ID from that port to that
  resolver.
- TCP: the stream is reassembled in order from its first byte. A pod can choose segment boundaries, and the owner of any
  domain can embed a forged message in a record, so a connection whose start was missed cannot be parsed safely. It is
  reset when it carries data, and the client reconnects.
- CNAME: some clients, such as Netty, cache an alias and then query only its target. Until the pod's CNAME record
  expires, a response for the target also applies to the alias.
"""

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, Literal

from msgspec import Struct

from weavemesh.policy.domains.message import Answer, question_of, read_answer
from weavemesh.policy.domains.packet import SYN, Packet

QUESTIONS_MAX: Final = 16_384
"""Maximum number of outstanding queries per pod. The oldest query is evicted first."""
QUESTION_S: Final = 30.0
"""How long a query waits for its response. This is the longest timeout that resolv.conf(5) allows."""
STREAMS_MAX: Final = 256
"""Maximum number of TCP connections tracked per pod. Each buffers at most one incomplete message of up to 64 KiB."""
NAMES_MAX: Final = 512
"""Maximum number of resolved IP addresses for which the agent remembers the queried DNS name.

The limit applies per pod. Each address takes about 200 bytes.
"""
TARGETS_MAX: Final = 2048
"""Maximum number of CNAME targets remembered per pod."""
ALIASES_MAX: Final = 8
"""Maximum number of DNS names that the agent remembers as pointing to the same CNAME target.

When the pod later queries the target directly, the response also counts for these names.
"""
ALIAS_GRACE_S: Final = 2.0
"""How long after a CNAME record expires the agent still applies DNS responses for its target to the original name.

A client starts counting the TTL later than the agent does, and follows a CNAME even if its TTL is 0.
"""
OUT_OF_ORDER_MAX: Final = 4
"""How many times a DNS server may send the same out-of-order TCP segment before the agent stops waiting for the missing
bytes that precede it.

This many transmissions take about 2 s.
"""

_SEQUENCES: Final = 1 << 32

Verdict = Literal["accept", "drop", "reset"]


class _Stream(Struct):
    """Reassembly state for the data that a resolver sends in one TCP connection."""

    first: int | None
    """The sequence number of the resolver's SYN. None if the connection cannot be reassembled."""
    received: int = 0
    """Number of bytes received in order so far."""
    unfinished: bytes = b""
    out_of_order: tuple[int, int] = (0, 0)
    """The stream offset of the earliest TCP segment that arrived out of order, and the number of times it has arrived.

    A high count means that the bytes missing before the segment will never arrive.
    """
    is_reset: bool = False


class Seen(Struct, frozen=True, gc=False):
    """The most recent DNS lookup that returned a particular IP address to a pod."""

    name: str
    expires_at: float
    aliases: tuple[str, ...] = ()
    """The DNS names that pointed to `name` through CNAME records that the pod had received before this lookup."""


class Lookups:
    """Tracks one pod's DNS queries, and matches each response to its query. Times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._questions: OrderedDict[int, float] = OrderedDict()
        """Maps the hash of each unanswered DNS query to the time at which the query was sent.

        Python randomizes hashes, so collisions cannot be forged.
        """
        self._streams: OrderedDict[bytes, _Stream] = OrderedDict()
        self._aliases: OrderedDict[str, dict[str, float]] = OrderedDict()
        """Maps each CNAME target to the DNS names that point to it, and each such name to the time when its CNAME
        expires.
        """
        self.names: OrderedDict[bytes, Seen] = OrderedDict()
        """Maps each packed IP address to the latest DNS lookup that returned it. The most recent lookups come last."""

    def asked(self, packet: Packet, now: float) -> None:
        """Record a query datagram that the pod has sent to a resolver."""
        key = hash(packet.destination + packet.source_port + question_of(packet.content))
        self._questions[key] = now
        self._questions.move_to_end(key)
        while len(self._questions) > QUESTIONS_MAX or next(iter(self._questions.values())) < now - QUESTION_S:
            self._questions.popitem(last=False)

    def answered(self, packet: Packet, now: float, *, is_held: bool) -> tuple[list[Answer], Verdict]:
        """Process a UDP datagram or TCP segment that a resolver has sent to the pod.

        Return the DNS answers that are now complete, and whether to accept the packet, drop it or reset the connection.
        That verdict matters only if `is_held` is True, which means that the packet is waiting in the netfilter queue.
        """
        verdict: Verdict = "accept"
        asked_at = now
        if packet.sequence is not None:
            messages, verdict = self._segment(packet, packet.sequence, is_held=is_held)
        else:
            key = hash(packet.source + packet.destination_port + question_of(packet.content))
            messages = [packet.content] if key in self._questions else []
            asked_at = self._questions.pop(key, now)
        return self.trusted(messages, now, asked_at=asked_at), verdict

    def trusted(self, messages: Sequence[bytes], now: float, *, asked_at: float) -> list[Answer]:
        """Record responses that are known to be genuine, and return their answers."""
        answers: list[Answer] = []
        for answer in filter(None, map(read_answer, messages)):
            aliases = {name: until for name, until in self._aliases.get(answer.name, {}).items() if asked_at < until}
            self._remember_targets(answer, aliases, now)
            if answer.addresses:
                self._remember(answer.addresses, Seen(answer.name, now + answer.ttl_s, tuple(aliases)))
                answers += (Answer(name, answer.addresses, answer.ttl_s) for name in (answer.name, *aliases))
        return answers

    def _remember_targets(self, answer: Answer, aliases: Mapping[str, float], now: float) -> None:
        """Remember which DNS names lead to each CNAME target in the answer, in case the pod queries a target directly.

        These names are the queried name and `aliases`, the names that were already known to point to it.
        """
        for target, ttl_s in answer.targets:
            known = self._aliases[target] = self._aliases.pop(target, {})
            for name, until in (*aliases.items(), (answer.name, inf)):
                known[name] = max(known.pop(name, 0), min(until, now + ttl_s + ALIAS_GRACE_S))
            while len(known) > ALIASES_MAX:
                del known[next(iter(known))]
        while len(self._aliases) > TARGETS_MAX:
            self._aliases.popitem(last=False)

    def _remember(self, addresses: Sequence[bytes], seen: Seen) -> None:
        for address in addresses[:NAMES_MAX]:
            self.names[address] = seen
            self.names.move_to_end(address)
        while len(self.names) > NAMES_MAX:
            self.names.popitem(last=False)

    def _segment(self, packet: Packet, sequence: int, *, is_held: bool) -> tuple[list[bytes], Verdict]:
        stream = self._stream_of(packet)
        if not packet.content:
            return [], "accept"
        if stream.first is not None:
            expected = stream.first + (0 if packet.flags & SYN else 1) + stream.received
            ahead = (sequence - expected + _SEQUENCES // 2) % _SEQUENCES - _SEQUENCES // 2
            if ahead <= 0 and not packet.is_cut_off:
                return _messages(stream, packet.content[-ahead:]), "accept"
            # Drop an out-of-order segment, which the resolver will retransmit. If the pod buffered the segment, it
            # could reassemble the response before the agent has seen all of it.
            if ahead > 0 and is_held and _gap_may_close(stream, stream.received + ahead):
                return [], "drop"
            stream.first, stream.unfinished = None, b""
        if not is_held or stream.is_reset:
            # This TCP segment cannot be reassembled, but let it pass. If the agent has already reset the pod's end of
            # the connection, the pod replies to the segment with a reset, which closes the resolver's end too.
            return [], "accept"
        stream.is_reset = True
        return [], "reset"

    def _stream_of(self, packet: Packet) -> _Stream:
        key = packet.source + packet.destination_port
        stream = self._streams.pop(key, None) or _Stream(None)
        if packet.flags & SYN and stream.first != packet.sequence:
            stream = _Stream(packet.sequence)
        self._streams[key] = stream
        if len(self._streams) > STREAMS_MAX:
            self._streams.popitem(last=False)
        return stream


def _gap_may_close(stream: _Stream, offset: int) -> bool:
    """Note the arrival of an out-of-order TCP segment, and return whether the bytes missing before it may still arrive.

    The missing bytes are never retransmitted if they reached the pod while the agent was not intercepting DNS
    responses. The agent stops waiting for them once the same out-of-order segment has arrived several times.
    """
    lowest, count = stream.out_of_order
    if offset == lowest:
        stream.out_of_order = offset, count + 1
    elif offset < lowest or lowest <= stream.received:
        stream.out_of_order = offset, 1
    return stream.out_of_order[1] < OUT_OF_ORDER_MAX


def _messages(stream: _Stream, content: bytes) -> list[bytes]:
    """Append bytes to the stream, and return the length-prefixed messages that they complete (RFC 1035 §4.2.2)."""
    stream.received += len(content)
    content, start, messages = stream.unfinished + content, 0, []
    while (end := start + 2 + int.from_bytes(content[start : start + 2])) <= len(content):
        messages.append(content[start + 2 : end])
        start = end
    stream.unfinished = content[start:]
    return messages
