"""Detects dead neighbours with indirect pings, as in SWIM (Das, Gupta, Motivala 2002).

A neighbour may be silent because it is dead, because the connection to it is broken, or because either end is slow.

    silent for `suspect_s`       The peer becomes suspect. It is pinged more often, and unicasts avoid its link. Up to
                                 HELPERS of its other neighbours are sent an `IndirectPing`.
    a helper hears the peer      The helper replies with an `IndirectAck`, at the latest on the peer's next frame.
    the peer sends a frame       The suspicion is cleared.
    silent for `timeout_s`       Without an ack, the link is closed. Once all the peer's neighbours have closed their
                                 links, every peer knows that it is dead.
    silent for SILENCE_ACKED_S   The link is closed despite an ack: the peer is alive, but the connection is broken.

A slow peer sends no frames, but its kernel still acknowledges our pings. Each TCP acknowledgement restarts these three
timeouts, for up to SILENCE_SLOW_S. Unicasts to other peers avoid a slow peer, and nothing else is done about it.

`suspect_s` and `timeout_s` belong to the link's heartbeat (`heartbeat.py`). All timeouts are extended while this host
is overloaded (`adaptive_timeout.py`). The messages are signed unicasts on MESH_CHANNEL.
"""

from __future__ import annotations

from math import inf
from typing import assert_never

import msgspec

from gossip.context import Context
from gossip.heartbeat import LONG_HEARTBEAT, SHORT_HEARTBEAT
from gossip.link import Link
from gossip.record import Count, Name
from gossip.router import Router
from gossip.types import PeerName

SILENCE_ACKED_S = 8.0
"""Extended timeout after which the link to a silent neighbour is closed.

It replaces the usual timeout if another peer confirms that the neighbour is alive, or if the neighbour's Hello has not
arrived yet. In both cases the neighbour is probably just slow, and a new link would not help.
"""

SILENCE_SLOW_S = 30.0
"""How long a neighbour may be silent while TCP acknowledges our pings. New links would only give a slow peer more work,
but one that hangs must become unreachable eventually.
"""

HELPERS = 3
"""Number of peers that are asked to ping a suspect neighbour. Even with 10 % message loss, all three probes fail in
less than 1 % of cases.
"""

FRESH_S = 0.25
"""When another peer asks whether one of our neighbours is alive, we confirm it without a ping if we have heard from
that neighbour within this time. It is well below the time between a due heartbeat and the suspicion, so that the last
frame of a dead neighbour is never that fresh.
"""

REQUESTERS_MAX = 32
"""Maximum number of pending indirect pings for one neighbour, that is, of peers waiting for us to confirm that the
neighbour is alive. Beyond the limit, the requests of unproven peers are dropped first.

Only peers that are linked to the neighbour have reason to ask, so the limit is about twice a peer's usual number of
links.
"""


class IndirectPing(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Asks the receiver to confirm that its neighbour `subject` is alive."""

    subject: Name
    number: Count


class IndirectAck(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The reply to an indirect ping. It confirms that the sender heard from the peer `subject` after the ping arrived,
    or shortly before.
    """

    subject: Name
    number: Count


_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[IndirectPing | IndirectAck] = msgspec.msgpack.Decoder(IndirectPing | IndirectAck)


class FailureDetector:
    """Tracks our suspicions of silent neighbours, and answers the indirect pings of other peers."""

    def __init__(self, context: Context, *, router: Router) -> None:
        self._me = context.me
        self._shares = context.shares
        self._store = context.store
        self._links = context.links
        self._router = router
        self._rng = context.rng
        self._timeouts = context.timeouts
        self._number = 0
        self._to_ask: list[Link] = []

    def review_at(self, link: Link) -> float:
        """Return when `review` is next due for an established link if its peer stays silent."""
        limit_s = self._timeouts.extend(link.heartbeat.suspect_s)
        if not link.is_silent:
            return link.heard_at + limit_s
        suspect_at = inf if link.suspicion else link.host_heard_at + limit_s
        return min(suspect_at, self.times_out_at(link))

    def times_out_at(self, link: Link) -> float:
        """Return when `link` will be closed if its peer stays silent."""
        limit_s = link.heartbeat.timeout_s if link.is_established and link.acked_by is None else SILENCE_ACKED_S
        extend = self._timeouts.extend
        return min(link.host_heard_at + extend(limit_s), link.heard_at + extend(SILENCE_SLOW_S))

    def close_reason(self, link: Link, now: float) -> str:
        """Return the human-readable reason for closing a silent link."""
        silence = f"nothing heard for {now - link.heard_at:.1f} s"
        if link.is_silent and not link.suspicion:
            return f"{silence}, although its host is up"
        if link.acked_by is None:
            return silence
        return f"{silence}, but {link.acked_by} hears it: the connection between us is broken"

    def review(self, link: Link, now: float) -> None:
        """Route around the peer on `link` if it is silent, and mark it as possibly dead if its kernel is silent too.

        `send_indirect_pings` later asks other peers to ping it. That has to wait until the gossip routes have been
        recomputed, so that the requests do not travel over `link`.
        """
        limit_s = self._timeouts.extend(link.heartbeat.suspect_s)
        if not link.is_silent:
            if now < link.heard_at + limit_s:
                return
            link.is_silent = True
            self._router.avoid(self._silent_peers())
        if link.tcp_silence_s is not None:
            link.tcp_heard_at = max(link.tcp_heard_at, now - link.tcp_silence_s())
        if now < link.tcp_heard_at + link.heartbeat.suspect_s:
            link.suspicion, link.acked_by = 0, None
        elif not link.suspicion and now >= link.host_heard_at + limit_s:
            self._number += 1
            link.suspicion = self._number
            link.ping_at = now
            self._to_ask.append(link)

    def send_indirect_pings(self) -> None:
        """Send indirect pings for the neighbours that have become suspect since the last call."""
        to_ask, self._to_ask = self._to_ask, []
        for link in to_ask:
            if self._links.get(link.ident) is None:
                continue
            known = self._store.get(link.peer)
            helpers = [peer for peer in (known.links if known else ()) if self._can_help(peer)]
            question = _encoder.encode(IndirectPing(link.peer, link.suspicion))
            for helper in self._rng.sample(helpers, min(HELPERS, len(helpers))):
                self._router.send_own(helper, question)

    def heard(self, link: Link, now: float) -> None:
        """Note that a frame has arrived on `link`, so its peer is alive. Stop suspecting the peer, and reply to any
        peers that asked us whether it is alive.
        """
        link.heard_at = now
        if link.is_silent:
            link.is_silent, link.suspicion, link.acked_by = False, 0, None
            self._router.avoid(self._silent_peers())
        if link.requesters:
            requesters, link.requesters = link.requesters, {}
            for requester, number in requesters.items():
                self._router.send_own(requester, _encoder.encode(IndirectAck(link.peer, number)))

    def gone(self) -> None:
        """Refresh the set of silent links that gossip messages are routed around. Call this after such a link has
        ended.
        """
        self._router.avoid(self._silent_peers())

    def message_received(self, source: PeerName, payload: bytes, now: float) -> Link | None:
        """Process a request to confirm that a neighbour is alive, or the reply to such a request.

        If we are asked about a neighbour that we have not heard from recently, return its link, which the caller must
        ping. Otherwise return None.
        """
        try:
            message = _decoder.decode(payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            # The message is invalid or comes from a later release. The neighbour that forwarded it is not at fault.
            return None
        link = self._links.current(message.subject)
        if link is None:
            return None
        match message:
            case IndirectAck():
                if link.suspicion == message.number and source != link.peer:
                    link.acked_by = source
                return None
            case IndirectPing():
                if now - link.heard_at <= FRESH_S:
                    self._router.send_own(source, _encoder.encode(IndirectAck(link.peer, message.number)))
                    return None
                link.requesters[source] = message.number
                if len(link.requesters) > REQUESTERS_MAX:
                    del link.requesters[max(reversed(link.requesters), key=self._shares.is_unproven)]
                return link
            case _:
                assert_never(message)

    def _can_help(self, peer: PeerName) -> bool:
        link = self._links.current(peer)
        return self._router.is_reachable(peer) and peer != self._me and not (link and link.is_silent)

    def _silent_peers(self) -> tuple[PeerName, ...]:
        return tuple(link.peer for link in self._links.currents() if link.is_silent)


assert all(
    heartbeat.overdue_s + FRESH_S < heartbeat.suspect_s < heartbeat.timeout_s < SILENCE_ACKED_S < SILENCE_SLOW_S
    for heartbeat in (SHORT_HEARTBEAT, LONG_HEARTBEAT)
)
