"""Opens, accepts and closes control links on behalf of the gossip core, and reports link events to the core.

`gossip.Mesh` decides which peers to dial and when to close a link. `weavemesh.mesh.control.transport` encrypts the
links and accepts only members of the mesh.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count
from logging import INFO

import gossip
from gossip import FairBucket, LinkId, PeerName, Target
from gossip.link import network_of
from gossip.targets import TARGETS_MAX
from weavemesh.base import supervision
from weavemesh.base.host_port import CONTROL_PORT, split_address
from weavemesh.base.logs import Event, log
from weavemesh.mesh.control.transport.failure import LinkFailed
from weavemesh.mesh.control.transport.interface import Connection, Listener, Transport

DIAL_TIMEOUT_S = 5.0
"""Timeout for establishing a TCP connection. It is sufficient for a path with a round-trip time of 1 s."""
FAILURES_MAX = TARGETS_MAX + 64
"""Maximum number of dial failures to remember. The oldest is evicted first. The limit is needed because Sybil peers can
advertise any number of addresses to dial.
"""

LOG_LINES_BURST, LOG_LINES_PER_S = 1200, 0.2
"""Rate limit for logging link events and failed dials, which a member of the mesh could otherwise trigger endlessly."""

_PART = "a control link"
_INTERNAL_ERROR = gossip.Reason("an internal error, see the log of the agent")

LinkInput = (
    gossip.LinkOpened
    | gossip.LinkClosed
    | gossip.LinkBlocked
    | gossip.LinkFree
    | gossip.DialFailed
    | gossip.FrameReceived
)
LinkOutput = gossip.Dial | gossip.SendFrame | gossip.CloseLink


class ControlLinks:
    """Manages all control links of this peer. Link events are passed to the gossip core through `feed`."""

    def __init__(self, transport: Transport, feed: Callable[[LinkInput], None]) -> None:
        self._transport = transport
        self._feed = feed
        self._numbers = count(1)
        self._open: dict[LinkId, Connection] = {}
        self._dialled: dict[LinkId, Target] = {}
        self._group: asyncio.TaskGroup | None = None
        self._queued_dials: list[Target] = []
        """Targets whose dials were requested before `run` was called."""
        self.failures: dict[Target, LinkFailed] = {}
        """The latest dial failure of each target. An entry is removed when a dial of its target succeeds."""
        self.terminations = 0
        """Number of links that have ended."""
        self._closed_because: str | None = None
        self._log_lines = FairBucket(burst=LOG_LINES_BURST, per_second=LOG_LINES_PER_S)

    async def run(self, listener: Listener) -> None:
        """Accept links until cancelled, and then close all links with a goodbye message."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                for target in self._queued_dials:
                    group.create_task(self._dial(target))
                self._queued_dials.clear()
                while True:
                    connection = await listener.accept()
                    group.create_task(self._serve(connection, outbound=False, target=None))
        finally:
            self._group = None
            listener.close()
            for connection in self._open.values():
                connection.close("the agent stops")

    def connections(self) -> tuple[Connection, ...]:
        """Return the connections of all open links."""
        return tuple(self._open.values())

    def dialled(self, peer: PeerName) -> list[Target]:
        """Return the targets that this host dialled to open its current links to `peer`."""
        return [target for link, target in self._dialled.items() if self._open[link].peer == peer]

    def close_all(self, reason: str) -> None:
        """Close all links, and refuse to open or accept new links."""
        self._closed_because = reason
        for connection in self._open.values():
            connection.close(reason)

    def perform(self, output: LinkOutput) -> None:
        """Dial a target, send a frame or close a control link, as `output` requests, without blocking.

        Dials are queued until `run` is called.
        """
        match output:
            case gossip.Dial() if self._closed_because is not None:
                pass
            case gossip.Dial(target=target):
                if self._group is not None:
                    self._group.create_task(self._dial(target))
                else:
                    self._queued_dials.append(target)
            case gossip.SendFrame(link=link, frame=frame):
                if connection := self._open.get(link):
                    connection.send(frame)
            case gossip.CloseLink(link=link, reason=reason):
                if connection := self._open.get(link):
                    connection.close(reason)

    def _receive(self, link: LinkId, frame: bytes) -> None:
        if self._closed_because is None:
            self._feed(gossip.FrameReceived(link, frame))

    def _congestion_changed(self, link: LinkId, is_congested: bool) -> None:  # noqa: FBT001 - a callback with one value
        if link in self._open:
            self._feed(gossip.LinkBlocked(link) if is_congested else gossip.LinkFree(link))

    async def _dial(self, target: Target) -> None:
        try:
            host, port = split_address(target)
            connection = await self._transport.dial(host, port or CONTROL_PORT, timeout_s=DIAL_TIMEOUT_S)
        except LinkFailed as failure:
            self._remember(target, failure)
            reason = failure.reason
        except ValueError as error:
            reason = gossip.Reason(str(error))
        except Exception as error:  # noqa: BLE001 - the core must learn that the dial has ended
            supervision.errors.add(_PART, error)
            reason = _INTERNAL_ERROR
        else:
            self.failures.pop(target, None)
            await self._serve(connection, outbound=True, target=target)
            return
        with supervision.contained(_PART):
            self._feed(gossip.DialFailed(target, reason))

    def _remember(self, target: Target, failure: LinkFailed) -> None:
        """Record a dial failure, and log it unless the target's previous failure had the same reason."""
        before = self.failures.pop(target, None)
        if (before is None or before.reason != failure.reason) and self._may_log("dials", target):
            log(INFO, Event.DIAL_FAILED, target=target, reason=failure)
        self.failures[target] = failure
        if len(self.failures) > FAILURES_MAX:
            del self.failures[next(iter(self.failures))]

    def _may_log(self, *user: str) -> bool:
        return self._log_lines.take(user, asyncio.get_running_loop().time())

    async def _serve(self, connection: Connection, *, outbound: bool, target: Target | None) -> None:
        with supervision.contained(_PART):
            if self._closed_because is None:
                await self._read(connection, outbound=outbound, target=target)
            else:
                connection.close(self._closed_because)
            await connection.wait_closed()

    async def _read(self, connection: Connection, *, outbound: bool, target: Target | None) -> None:
        """Pass a link's frames to the gossip core until the link ends."""
        link = LinkId(next(self._numbers))
        self._open[link] = connection
        if target is not None:
            self._dialled[link] = target
        address = connection.remote_address
        peer = connection.peer
        if is_logged := self._may_log("links", network_of(address)):
            log(INFO, Event.LINK_OPENED, link=link, peer=peer, address=address, outbound=outbound)
        try:
            with supervision.contained(_PART):
                tcp_silence_s = None if _is_proxied(connection, target) else connection.tcp_silence_s
                self._feed(gossip.LinkOpened(link, peer, address, outbound, target, tcp_silence_s))
                connection.watch_congestion(partial(self._congestion_changed, link))
                await connection.read(partial(self._receive, link))
            reason = connection.ending.reason if connection.ending else _INTERNAL_ERROR
            if is_logged:
                log(INFO, Event.LINK_CLOSED, link=link, peer=peer, reason=reason)
            self._feed(gossip.LinkClosed(link, reason))
            connection.close(str(reason))
        finally:
            del self._open[link]
            self._dialled.pop(link, None)
            self.terminations += 1
            connection.close("the agent stops")


def _is_proxied(connection: Connection, target: Target | None) -> bool:
    """Return whether this host dialled `target` through a proxy. For an inbound link, only the peer knows that."""
    if target is None:
        return False
    host, port = split_address(target)
    return not connection.is_connected_to(host, port or CONTROL_PORT)
