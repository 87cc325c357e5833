"""Reads the DNS traffic of local pods from the kernel, to learn the IP addresses of the domains that policies allow.

If a pod's policies allow domain names, each DNS response to it is *held* in a netfilter queue until the firewall allows
the addresses in the response. Each pod has its own FIFO queue of held packets, so no pod waits for another.

The agent's own DNS server needs no queue, because it calls `allow` before it sends a response.
"""

import asyncio
import socket
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from gossip.token_bucket import TokenBucket
from weavemesh.base import supervision
from weavemesh.base.types import IPAddress
from weavemesh.linux.netlink.nflog import LoggedPacket, PacketLog
from weavemesh.linux.netlink.nfqueue import PacketQueue, Verdict
from weavemesh.policy.domains import table
from weavemesh.policy.domains.learned import Pair
from weavemesh.policy.domains.lookups import Lookups
from weavemesh.policy.domains.message import Answer
from weavemesh.policy.domains.packet import Packet
from weavemesh.policy.domains.sets import DomainSets

OVERDUE_S: Final = 2.0
"""How long a DNS response may wait behind other responses to the same pod.

After this time, the response is delivered to the pod first, and its IP addresses are added to the firewall afterwards.
"""
LOG_PAUSE_S: Final = 0.02
"""Pause between reads of the NFLOG socket, so that DNS queries are read in batches.

The pause does not delay DNS responses that are waiting in the netfilter queue.
"""
WAITING_MAX: Final = 4096
"""Maximum number of intercepted DNS response packets that may wait for delivery to one pod. Further packets are
dropped.
"""
BYTES_PER_S, BURST_BYTES = 1_250_000, 2_000_000
"""Rate limit and burst size, in bytes, for the intercepted DNS responses to one pod. Excess packets are dropped."""
CHARGED_BYTES_MIN: Final = 500
"""A smaller response counts as this many bytes, so a pod gets at most 4,000 responses at once, and 2,500 per second."""
TURN_BYTES: Final = 8192
"""Bytes of one pod's responses to process before yielding to other pods. Their cost grows with their size."""

_LOG_BATCH_MAX: Final = 256
"""Maximum number of DNS packets to read from the NFLOG socket before yielding to the event loop.

Without this limit, a flood could stall a slow host for seconds.
"""
_LOG_BATCHES_PER_READ_MAX: Final = 256
"""Maximum number of batches of DNS packets to read from the NFLOG socket in a row.

This is enough to drain a full socket buffer, but ensures that reading ends during a flood.
"""
_LATE_BATCH_MAX: Final = 8
"""Maximum number of delivered responses to learn from before yielding to the event loop."""
_PART: Final = "a DNS answer"


class _Held(NamedTuple):
    number: int
    """The packet's ID in the netfilter queue."""
    packet: Packet
    content: bytes
    """The whole IP packet."""
    since: float


class _Pod:
    """The DNS state of one pod, shared by its IPv4 and IPv6 addresses."""

    def __init__(self, address: IPAddress) -> None:
        self.address = address
        self.lookups = Lookups()
        self.waiting: deque[_Held] = deque()
        self.bytes = TokenBucket(capacity=BURST_BYTES, per_second=BYTES_PER_S)
        self.has_task = False

    def take_turn(self) -> list[_Held]:
        """Remove and return the oldest waiting packets, until they reach TURN_BYTES."""
        held, size = [], 0
        while self.waiting and size < TURN_BYTES:
            held.append(self.waiting.popleft())
            size += len(held[-1].content)
        return held


class Reader:
    """Learns the IP addresses of domain names from the DNS packets of local pods, which arrive by NFLOG or netfilter
    queue.

    A pod is identified by its IPv4 mesh address, which is also the last 4 bytes of its IPv6 address.
    """

    def __init__(self, sets: DomainSets, *, on_dropped: Callable[[IPAddress], None]) -> None:
        """Create the reader. `on_dropped` is called with the address of a pod that loses responses to a limit."""
        self._sets, self._on_dropped = sets, on_dropped
        self._pods: dict[bytes, _Pod] = {}
        self._held: frozenset[bytes] = frozenset()
        self._bridged: Mapping[bytes, bytes] = {}
        self._log: PacketLog | None = None
        self._late: dict[tuple[_Pod, str, tuple[bytes, ...]], Answer] = {}
        """The DNS answers that reached a pod before their IP addresses could be added to the firewall.

        The key is the pod, the queried name and the addresses. A background task adds the addresses.
        """
        self._has_late = asyncio.Event()

    def name_asked(self, pod: IPAddress, address: IPAddress) -> str | None:
        """Return the last name that a pod resolved to the address. Thread-safe."""
        known = self._pods.get(pod.packed[-4:])
        seen = known.lookups.names.get(address.packed) if known else None
        return seen.name if seen else None

    def allow(
        self, client: str, response: bytes, *, asked_at: float, is_repeated: bool
    ) -> Callable[[], Awaitable[None]] | None:
        """Allow the addresses in a response that the agent's own DNS server is about to send to an IPv4 client.

        Return a function that waits until the response may be sent, or None if it may be sent at once.
        """
        key = self._key(socket.inet_aton(client))
        if (is_repeated and key not in self._held) or (pod := self._pods.get(key)) is None:
            return None
        answers = pod.lookups.trusted([response], time.monotonic(), asked_at=asked_at)
        elements: set[Pair] = set()
        for answer in answers if key in self._held else ():
            elements |= self._sets.add(key, answer.name, answer.addresses, answer.ttl_s)
        return partial(self._sets.wait_for, elements) if elements and self._sets.are_pending(elements) else None

    def set_bridged(self, bridged: Mapping[IPAddress, IPAddress]) -> None:
        """Set the mapping from containers' Docker bridge addresses to their mesh addresses."""
        self._bridged = {address.packed: pod.packed for address, pod in bridged.items()}

    def _key(self, address: bytes) -> bytes:
        return self._bridged.get(address, address[-4:])

    def set_pods(self, pods: Collection[IPAddress], held: Collection[IPAddress]) -> None:
        """Set the local pods. `held` lists those whose DNS responses must wait until the firewall allows the resolved
        addresses.

        When a pod is added to `held`, the addresses from its earlier lookups are also added to the firewall.
        """
        self._pods = {pod.packed: self._pods.get(pod.packed) or _Pod(pod) for pod in pods}
        before, self._held = self._held, frozenset(self._key(address.packed) for address in held) & self._pods.keys()
        now = time.monotonic()
        for pod in map(self._pods.__getitem__, self._held - before):
            for address, seen in pod.lookups.names.items():
                for name in (seen.name, *seen.aliases):
                    self._add_late(pod, Answer(name, (address,), max(0, round(seen.expires_at - now))))

    async def read(self, log: PacketLog) -> None:
        """Track the pods' DNS lookups by reading the packets that the kernel copies to `log`. Runs until cancelled."""
        loop, is_readable, self._log = asyncio.get_running_loop(), asyncio.Event(), log
        try:
            while True:
                is_readable.clear()
                loop.add_reader(log, is_readable.set)
                await is_readable.wait()
                loop.remove_reader(log)
                await self._read_log()
                await asyncio.sleep(LOG_PAUSE_S)
        finally:
            loop.remove_reader(log)
            self._log = None

    async def _read_log(self) -> None:
        for _ in range(_LOG_BATCHES_PER_READ_MAX):
            entries = self._log.waiting(messages_max=_LOG_BATCH_MAX) if self._log else ()
            self._record_logged(entries)
            if len(entries) < _LOG_BATCH_MAX:
                return
            await asyncio.sleep(0)

    def _record_logged(self, entries: Sequence[LoggedPacket]) -> None:
        now = time.monotonic()
        for entry in entries:
            if (packet := Packet.parse(entry.content)) is None:
                continue
            if entry.prefix == table.QUESTION:
                if pod := self._pods.get(self._key(packet.source)):
                    pod.lookups.asked(packet, now)
            elif pod := self._pods.get(self._key(packet.destination)):
                answers, _ = pod.lookups.answered(packet, now, is_held=False)
                for answer in answers if self._key(packet.destination) in self._held else ():
                    self._add_late(pod, answer)

    def _add_late(self, pod: _Pod, answer: Answer) -> None:
        self._late[pod, answer.name, answer.addresses] = answer
        self._has_late.set()

    async def learn_late(self) -> None:
        """Update the firewall for DNS responses that reached a pod before their addresses were allowed. Runs until
        cancelled.

        A connection that was denied in the meantime succeeds when TCP retransmits its SYN.
        """
        while True:
            await self._has_late.wait()
            self._has_late.clear()
            late, self._late = [(pod, answer) for (pod, _, _), answer in self._late.items()], {}
            for start in range(0, len(late), _LATE_BATCH_MAX):
                await self._learn(late[start : start + _LATE_BATCH_MAX])

    async def hold(self, queue: PacketQueue) -> None:
        """Read DNS responses from the netfilter queue, and release each once the firewall allows the IP addresses in
        it.

        Runs until cancelled.
        """
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as group:
            loop.add_reader(queue, self._read_queue, queue, group)
            try:
                await loop.create_future()
            finally:
                loop.remove_reader(queue)
                # Closing the queue accepts the packets that are still waiting.
                for pod in self._pods.values():
                    pod.waiting.clear()
                    pod.has_task = False

    def _read_queue(self, queue: PacketQueue, group: asyncio.TaskGroup) -> None:
        now, over_limit = time.monotonic(), set[_Pod]()
        for queued in queue.waiting():
            packet, cost = Packet.parse(queued.content), max(len(queued.content), CHARGED_BYTES_MIN)
            if packet is None or (pod := self._pods.get(self._key(packet.destination))) is None:
                queue.decide([Verdict(queued.number)])
            elif len(pod.waiting) >= WAITING_MAX or not pod.bytes.take(now, count=cost):
                queue.decide([Verdict(queued.number, is_accepted=False)])
                over_limit.add(pod)
            else:
                pod.waiting.append(_Held(queued.number, packet, queued.content, now))
                if not pod.has_task:
                    pod.has_task = True
                    group.create_task(self._release(pod, queue))
        for pod in over_limit:
            self._on_dropped(pod.address)

    async def _release(self, pod: _Pod, queue: PacketQueue) -> None:
        while pod.waiting:
            held = pod.take_turn()
            verdicts = [Verdict(response.number) for response in held]
            with supervision.contained(_PART):
                verdicts = await self._learn_held(pod, held)
            queue.decide(verdicts)
            if pod.waiting:
                await asyncio.sleep(0)
        pod.has_task = False

    async def _learn_held(self, pod: _Pod, held: Sequence[_Held]) -> list[Verdict]:
        """Add the IP addresses in these queued DNS responses to the firewall, then return a netfilter verdict for each
        packet.
        """
        is_overdue = time.monotonic() - held[0].since >= OVERDUE_S
        # Drain the NFLOG socket first. A queued DNS response is trusted only if the query or SYN before it has been
        # seen.
        await self._read_log()
        now, answers, verdicts = time.monotonic(), [], []
        for number, packet, content, _ in held:
            completed, verdict = pod.lookups.answered(packet, now, is_held=True)
            answers += completed
            replacement = packet.as_reset() if verdict == "reset" else b""
            # TCP repeats a lost segment by itself.
            copy = content if packet.sequence is None else b""
            verdicts.append(Verdict(number, verdict != "drop", replacement, copy))
        if is_overdue:
            for answer in answers:
                self._add_late(pod, answer)
        else:
            await self._learn([(pod, answer) for answer in answers])
        return verdicts

    async def _learn(self, answers: Sequence[tuple[_Pod, Answer]]) -> None:
        learning = [
            self._sets.learn(pod.address.packed, answer.name, answer.addresses, answer.ttl_s) for pod, answer in answers
        ]
        await (learning[0] if len(learning) == 1 else asyncio.gather(*learning))
