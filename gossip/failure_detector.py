"""Detects dead neighbours, as in SWIM (Das, Gupta, Motivala 2002).

A neighbour may be silent because it is dead, because the connection between us is broken, or because this host is slow.

    silent for SUSPECT_S         The peer is suspect. It is pinged more often, and unicasts take other routes. Up to
                                 HELPERS of its other neighbours get an `IndirectPing`.
    a helper hears the peer      The helper answers with an `IndirectAck`, at the latest at the peer's next frame.
    a frame of the peer arrives  The suspicion is over.
    silent for SILENCE_MAX_S     Without an ack, the link is closed. Once all its neighbours have done so, all peers
                                 know that the peer is dead.
    silent for SILENCE_ACKED_S   With an ack, the link is closed only now: the peer runs, the connection is broken.

All three times are extended while this host is late itself (`adaptive_timeout.py`). The messages are signed unicasts on
the channel MESH_CHANNEL.
"""

from __future__ import annotations

from typing import assert_never

import msgspec

from gossip.context import Context
from gossip.link import HEARTBEAT_INTERVAL_S, Link
from gossip.record import Count, Name
from gossip.router import Router
from gossip.types import PeerName

SUSPECT_S = 2.75
"""A heartbeat is a second late, and there is time left for indirect pings."""

SILENCE_MAX_S = 3.5
"""After this silence a link is dead, unless another peer hears the neighbour. All peers know it within 5 s. TCP alone
would need minutes.
"""

SILENCE_ACKED_S = 8.0
"""The same if another peer hears the neighbour, or if it has just completed the handshake. It is probably only slow,
and a new link would not be better.
"""

HELPERS = 3
"""Even if a tenth of all messages is lost, all three fail only once in two hundred times."""

FRESH_S = 0.5
"""A helper that has heard the peer within this time answers at once."""

REQUESTERS_MAX = 32
"""Peers that can wait for an ack about one neighbour: twice the number of its neighbours. Unproven ones lose first."""


class IndirectPing(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Ask whether the receiver hears `subject`."""

    subject: Name
    number: Count


class IndirectAck(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The sender has heard `subject` since the ping, or just before it."""

    subject: Name
    number: Count


_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[IndirectPing | IndirectAck] = msgspec.msgpack.Decoder(IndirectPing | IndirectAck)


class FailureDetector:
    """Our own suspicions, and the indirect pings of others."""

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

    def suspect_at(self, link: Link) -> float:
        """Return when the peer of this link becomes suspect if nothing arrives."""
        return link.heard_at + self._timeouts.extend(SUSPECT_S)

    def gives_up_at(self, link: Link) -> float:
        """Return when this link is closed if nothing arrives."""
        limit_s = SILENCE_MAX_S if link.is_established and link.acked_by is None else SILENCE_ACKED_S
        return link.heard_at + self._timeouts.extend(limit_s)

    def close_reason(self, link: Link, now: float) -> str:
        """Return why a silent link is closed."""
        silence = f"nothing heard for {now - link.heard_at:.1f} s"
        if link.acked_by is None:
            return silence
        return f"{silence}, but {link.acked_by} hears it: the connection between us is broken"

    def suspect(self, link: Link, now: float) -> None:
        """Treat the peer of this link as suspect. `send_indirect_pings` follows when other routes are known."""
        if link.suspicion:
            return
        self._number += 1
        link.suspicion = self._number
        link.ping_at = now
        self._to_ask.append(link)
        self._router.avoid(self._suspects())

    def send_indirect_pings(self) -> None:
        """Ask other peers about the neighbours that have become suspect since the last call."""
        to_ask, self._to_ask = self._to_ask, []
        for link in to_ask:
            known = self._store.get(link.peer)
            helpers = [peer for peer in (known.links if known else ()) if self._can_help(peer)]
            question = _encoder.encode(IndirectPing(link.peer, link.suspicion))
            for helper in self._rng.sample(helpers, min(HELPERS, len(helpers))):
                self._router.send_own(helper, question)

    def heard(self, link: Link, now: float) -> None:
        """A frame has arrived on this link. End the suspicion, and answer waiting indirect pings."""
        link.heard_at = now
        if link.suspicion:
            link.suspicion, link.acked_by = 0, None
            self._router.avoid(self._suspects())
        if link.requesters:
            requesters, link.requesters = link.requesters, {}
            for requester, number in requesters.items():
                self._router.send_own(requester, _encoder.encode(IndirectAck(link.peer, number)))

    def gone(self) -> None:
        """A link has ended whose peer may have been suspect."""
        self._router.avoid(self._suspects())

    def message_received(self, source: PeerName, payload: bytes, now: float) -> Link | None:
        """Process a message on MESH_CHANNEL. Return the link to ping now, if the answer needs that."""
        try:
            message = _decoder.decode(payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return None  # invalid, or of a later release; no reason to close the link of the neighbour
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
        return self._router.is_reachable(peer) and peer != self._me and not (link and link.suspicion)

    def _suspects(self) -> tuple[PeerName, ...]:
        return tuple(link.peer for link in self._links.currents() if link.suspicion)


assert HEARTBEAT_INTERVAL_S + 1 <= SUSPECT_S < SILENCE_MAX_S < SILENCE_ACKED_S
