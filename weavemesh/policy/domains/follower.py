"""Maintains the nftables table, NFLOG socket and netfilter queue through which the agent sees the pods' DNS traffic."""

import asyncio
import errno
import socket
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from logging import WARNING
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import nfqueue
from weavemesh.linux.netlink.nflog import PacketLog
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.rules import Part
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.policy.domains import codes, table
from weavemesh.policy.domains.reader import Reader
from weavemesh.policy.domains.resend import resend

HEARTBEAT_INTERVAL_S: Final = table.ALIVE_S / 4
LOG_DELAY_S: Final = 0.05
"""How long the kernel collects DNS packets before it sends them to the agent in one NFLOG batch.

The delay is shorter than the batching delay for denied packets. By the time the agent learns of a denied connection, it
therefore already knows which domain name the client looked up.
"""
LOG_BUFFER_BYTES: Final = 1 << 24
"""Buffer size of the NFLOG socket that receives DNS packets, enough for about 32,000 queries.

The memory is used only while packets are waiting to be read.
"""
APPLY_S: Final = 5.0
"""Timeout for the kernel to apply the nftables table that captures DNS traffic. This normally takes milliseconds."""
RETRY_S: Final = 5.0
_NOT_HELD: Final = "rules with domains allow no new addresses"


class Follower:
    """Sets up the kernel's capture of DNS traffic, and keeps it up to date.

    Failures are reported only while some pod's policies allow domain names, because those policies depend on the
    capture. At other times, a failure only means that reports show addresses without their domain names.
    """

    def __init__(self, reader: Reader, *, kernel: HostKernel, tunnel: str) -> None:
        self._reader = reader
        self._has_had_pods = False
        """True once the host has had a pod. Until then, the agent does not capture DNS traffic."""
        self._guard = NftTableGuard(claims.DOMAINS, kernel=kernel)
        self._guard.replaced.watch(_send_heartbeat)
        self._spec = table.TableSpec(
            mesh=(),
            tunnel=tunnel,
            resolvers=frozenset(),
            held=frozenset(),
            queue=None,
            has_fib=features.has(features.FIB),
        )
        self._declared: table.TableSpec | None = None
        self._has_log = False
        self._failures: dict[str, Problem] = {}
        """Maps "log" to the problem that keeps the NFLOG socket from opening, and "queue" to the problem that keeps the
        netfilter queue from opening. A key is absent if there is no such problem.
        """
        self._changed = Notifier[()]("a change of the pods with domains")

    def follow(
        self,
        pods: Collection[IPAddress],
        *,
        bridged: Mapping[IPAddress, IPAddress],
        held: frozenset[IPAddress],
        mesh: tuple[IPNetwork, ...],
        resolvers: frozenset[IPAddress],
    ) -> None:
        """Capture the DNS traffic between `pods` and `resolvers`.

        `held` contains the addresses of the pods whose policies allow domain names. Each DNS response to such a pod is
        delayed until the firewall allows the IP addresses in the response.
        """
        self._has_had_pods |= bool(pods)
        self._reader.set_bridged(bridged)
        self._reader.set_pods(pods, held)
        self._spec = replace(self._spec, mesh=mesh, resolvers=resolvers, held=held, bridged=frozenset(bridged))
        self._declare()

    def problems(self) -> Iterable[Problem]:
        """Return the problem that keeps the agent from intercepting DNS responses, if any local pod depends on that."""
        return (*self._failures.values(), *self._guard.problems)[:1] if self._spec.held else ()

    async def wait_applied(self) -> None:
        """Wait until the agent intercepts the DNS responses to all pods whose policies allow domain names.

        Raises UserError if the responses cannot be intercepted.
        """

        def is_settled() -> bool:
            return bool(self._failures or not self._spec.held or (self._declared and self._declared.queue))

        try:
            async with asyncio.timeout(APPLY_S):
                await self._changed.wait_until(is_settled)
                if not self._failures:
                    await self._guard.wait_applied()
                    _send_heartbeat()
        except TimeoutError:
            if not self.problems():
                raise UserError.of(_not_held("the kernel does not answer", "repeat the command")) from None
        for problem in self.problems():
            raise UserError.of(problem)

    async def run(self) -> None:
        """Capture DNS traffic until cancelled.

        Afterwards, the nftables table that captures the traffic stays in the kernel, but lets all packets pass.
        """
        await supervision.supervise(self._read_log, self._guard.run, self._hold, self._reader.learn_late)

    def _declare(self) -> None:
        spec = self._spec if self._spec.held else replace(self._spec, queue=None)
        if self._has_log and spec != self._declared:
            self._declared = spec
            self._guard.declare(spec.table())
        elif not self._has_had_pods:
            self._guard.declare(None)
        self._changed.notify()

    async def _read_log(self) -> None:
        await self._changed.wait_until(lambda: self._has_had_pods)
        if missing_feature := features.problem_without(features.LOG, features.LIMIT, effect=_NOT_HELD):
            self._failures["log"] = missing_feature
            self._changed.notify()
            return
        while True:
            try:
                packets = PacketLog(claims.DOMAINS_LOG.value, delay_s=LOG_DELAY_S, buffer_bytes=LOG_BUFFER_BYTES)
            except UserError as error:
                await self._fail("log", _not_held(error.sentence, error.remedy))
                continue
            with packets:
                self._failures.pop("log", None)
                self._has_log = True
                self._declare()
                await self._reader.read(packets)

    async def _hold(self) -> None:
        """Open the netfilter queue that intercepts DNS responses, and process its packets until cancelled.

        The queue is opened only once a pod's policies allow domain names. A failure to open it is retried.
        """
        while True:
            await self._changed.wait_until(lambda: self._spec.held)
            try:
                statement = await nfqueue.statement(claims.DOMAINS_QUEUE.value)
                queue = nfqueue.PacketQueue(claims.DOMAINS_QUEUE.value, on_lost=resend)
            except (UserError, OSError) as error:
                await self._fail("queue", _no_queue(error))
                continue
            with queue:
                await self._serve(queue, statement)

    async def _serve(self, queue: nfqueue.PacketQueue, statement: Part) -> None:
        self._failures.pop("queue", None)
        self._spec = replace(self._spec, queue=statement)
        self._declare()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reader.hold(queue))
            while True:
                await self._changed.wait_until(lambda: self._spec.held)
                _send_heartbeat()
                await asyncio.sleep(HEARTBEAT_INTERVAL_S)

    async def _fail(self, part: str, problem: Problem) -> None:
        """Record and log why the NFLOG socket or the netfilter queue could not be opened, then sleep until the next
        try.
        """
        if self._failures.get(part) != problem:
            log(WARNING, Event.KERNEL_FAILED, reason=str(problem))
        self._failures[part] = problem
        self._changed.notify()
        await asyncio.sleep(RETRY_S)


def _send_heartbeat() -> None:
    """Send a heartbeat datagram over loopback, which an nftables rule notes and then drops.

    The kernel queues DNS responses for the agent only while heartbeats arrive, so a frozen agent cannot block DNS.
    """
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        sender.bind(("127.0.0.1", 0))
        sender.sendto(table.ALIVE, sender.getsockname())


def _no_queue(error: UserError | OSError) -> Problem:
    if isinstance(error, OSError) and error.errno == errno.EPERM:
        return _not_held(
            f"another process receives the packets of queue {claims.DOMAINS_QUEUE.value}",
            "let it use another queue (its process id is in /proc/net/netfilter/nfnetlink_queue)",
        )
    return _not_held(
        "the kernel cannot queue packets", "check that it has the modules nfnetlink_queue, and nft_queue or xt_NFQUEUE"
    )


def _not_held(cause: str, remedy: str) -> Problem:
    return codes.ANSWERS_NOT_HELD(f"{_NOT_HELD}: {cause}", remedy=remedy)
