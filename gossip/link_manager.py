"""Opens, monitors and closes links.

    event                       action                                          new stage
    LinkOpened                  send a Hello                                    opened
    the peer's Hello            send a Ping and our record; add the peer to     established
                                the neighbours in our record; if the peer is
                                new, the dialling end sends its state hash
    the peer's next frame       close duplicate links to the same peer          confirmed
    silence                     probe the peer (`failure_detector.py`)          suspect
    violation, Bye, timeout,    remove the peer from the neighbours in our      gone
    too many links, LinkClosed  record; start the backoff

If a new link cannot be accepted, its peer is sent the addresses of other peers. A link to our own identity (a *self
link*) stays open until its Hello shows whether it leads to this process or to a clone.
"""

from __future__ import annotations

from math import inf

from gossip import wire
from gossip.context import Context
from gossip.dialer import Dialer
from gossip.document_sync import DocumentSync
from gossip.errors import LocalMisuse, RemoteViolation
from gossip.events import LinkOpened
from gossip.failure_detector import FailureDetector
from gossip.heartbeat import LONG_HEARTBEAT
from gossip.link import LINKS_MAX, LINKS_PER_PEER_MAX, Link
from gossip.link_trimmer import LinkTrimmer
from gossip.record_sync import RecordSync
from gossip.router import Router
from gossip.types import LinkId, Reason
from gossip.wire import Bye, ByeCode, Hello, Ping, Pong, Records, bye

SURPLUS_REASON = "there are enough links"
OURSELVES_REASON = "this is the peer itself"

SELF_LINKS_MAX = 4
"""Maximum number of concurrent links whose remote end has our own key. Dialling ourselves creates two such links, and a
copy of this machine that dials us at the same moment adds another.
"""

SELF_LINK_TIMEOUT_S = 3.5
"""How long such a link waits for the Hello that shows where it leads."""

PING_EARLY_SHARE = 0.5
"""The share of its interval by which a ping may be early, so that it goes out together with another link's ping. The
heartbeats of all links soon align, so an idle agent wakes up only once per interval. A wake-up costs more CPU time than
a ping.
"""

RESYNC_FOR_S = 3.0
"""For how long after the loss of a silent link each new link starts with anti-entropy. Updates may have been lost with
the old link, although no peer has become unreachable.
"""

LINK_US = 2000
"""Estimated CPU time for setting up a link after its handshake, in microseconds."""


class LinkManager:
    """Manages the life cycle of this peer's links."""

    def __init__(
        self,
        context: Context,
        *,
        dialer: Dialer,
        record_sync: RecordSync,
        document_sync: DocumentSync,
        router: Router,
        now: float,
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._links = context.links
        self._own_record = context.own_record
        self._dialer = dialer
        self._record_sync = record_sync
        self._document_sync = document_sync
        self._router = router
        self.failure_detector = FailureDetector(context, router=router)
        self._link_trimmer = LinkTrimmer(context, router=router, targets=dialer.targets, now=now)
        self._clones = context.clones
        self._shares = context.shares
        self._outbox = context.outbox
        self._serial = 0
        self._silent_link_lost_at = -inf
        self._self_links: dict[LinkId, tuple[LinkOpened, float]] = {}

    def opened(self, event: LinkOpened, now: float) -> None:
        """Handle a new connection: send a Hello, or reject the link if a limit is reached.

        Raises LocalMisuse if the link identifier is already in use.
        """
        if self._links.get(event.link) is not None or event.link in self._self_links:
            raise LocalMisuse(f"link {event.link} is open already")
        if event.peer == self._me:
            self._self_link_opened(event, now)
            return
        link = Link(
            ident=event.link,
            peer=event.peer,
            address=event.address,
            outbound=event.outbound,
            serial=self._serial + 1 if event.outbound else 0,
            is_dialled_by_smaller=event.outbound == (self._me < event.peer),
            opened_at=now,
            heard_at=now,
            tcp_silence_s=event.tcp_silence_s,
        )
        if (reason := self._make_room(link, now)) is not None:
            self._refuse(event, reason, now)
            return
        self._serial += event.outbound
        self._links.add(link)
        self._dialer.found(event.target, event.peer, now)
        self._outbox.send(link.ident, self._hello(link.serial, is_direct=link.tcp_silence_s is not None))

    def hello_received(self, link: Link, hello: Hello, now: float) -> None:
        """Establish the link, or close it if we have enough links and its peer is already reachable.

        Raises RemoteViolation if this is a second Hello or if the two ends have no wire version in common.
        """
        if link.is_established:
            raise RemoteViolation("a second hello")
        if hello.wire_newest < wire.WIRE_OLDEST or hello.wire_oldest > wire.WIRE_NEWEST:
            raise RemoteViolation(
                "no common wire version",
                f"the peer has {hello.wire_oldest} to {hello.wire_newest}, "
                f"we have {wire.WIRE_OLDEST} to {wire.WIRE_NEWEST}",
            )
        if self._link_trimmer.is_full() and self._router.is_reachable(link.peer) and not self._links.current(link.peer):
            link.is_surplus = True
            self.close(link, SURPLUS_REASON, now, ByeCode.SURPLUS)
            return
        if not link.outbound and wire.DIRECT_FEATURE not in hello.features:
            link.tcp_silence_s = None
        if link.tcp_silence_s is not None and wire.DIRECT_FEATURE in hello.features:
            link.heartbeat = LONG_HEARTBEAT
        self._links.establish(link, peer_epoch=hello.epoch, serial=hello.serial)
        # The ping is sent first, because it also tells the remote end that its Hello has arrived.
        self._outbox.send(link.ident, Ping(link.next_ping(now)))
        self._record_sync.introduce(link, self._me, now)
        known = self._store.get(link.peer)
        if known is not None and known.record.epoch != hello.epoch:
            # Send the peer its own record from an earlier run. If its disk was restored from a backup, it has forgotten
            # what it published after the backup was made.
            self._outbox.send(link.ident, Records((known.record,)))
        is_new = not self._router.is_reachable(link.peer) or self._store.rank(link.peer)[0] < hello.epoch
        self._publish_neighbours(is_urgent=is_new, now=now)
        if (link.outbound and is_new) or now < self._silent_link_lost_at + RESYNC_FOR_S:
            self._record_sync.state_hash(link, self._document_sync.fingerprint())

    def confirm(self, link: Link, now: float) -> None:
        """Mark a link as confirmed, meaning that the remote end has our Hello, and close its duplicates. Idempotent."""
        if link.is_confirmed:
            return
        link.is_confirmed = True
        for surplus in self._links.surplus(link):
            self.close(surplus, "another link to this peer is used", now)

    def ping_received(self, link: Link, ping: Ping) -> None:
        """Reply to a heartbeat with a Pong."""
        link.learn_rtt(ping.rtt_us)
        self._outbox.send(link.ident, Pong(ping.number))

    def bye_received(self, link: Link, frame: Bye, now: float) -> None:
        """Close a link at the peer's request, replacing control characters in the reason that it gave."""
        peer_reason = "".join(character if character.isprintable() else "?" for character in frame.reason)
        reason = f"closed by the peer: {peer_reason}"
        link.is_surplus = frame.code in (ByeCode.BUSY, ByeCode.SURPLUS)
        link.is_redirected = self._dialer.discovery.hint(frame.others)
        self._outbox.close(link.ident, reason)
        self.gone(link, Reason(reason), now)

    def close(self, link: Link, reason: str, now: float, code: ByeCode = ByeCode.OTHER) -> None:
        """Send a Bye with the reason to the remote end, and close the link."""
        self._outbox.send(link.ident, bye(reason, code))
        self._outbox.close(link.ident, reason)
        self.gone(link, Reason(reason), now)

    def gone(self, link: Link, reason: Reason, now: float) -> None:
        """Remove a link that has ended, and update the dialer, the routes and our record."""
        self._links.remove(link)
        if link.is_silent:
            self.failure_detector.gone()
            self._silent_link_lost_at = now
        self._dialer.unlinked(link, reason, is_reachable=self._router.is_reachable(link.peer), now=now)
        self._publish_neighbours(is_urgent=not link.is_surplus, now=now)

    def tick(self, now: float) -> None:
        """Send the pings that are due, mark silent peers as suspect, and close dead and surplus links."""
        is_ping_due = any(link.is_established and now >= link.ping_due_at() for link in self._links)
        for link in self._links:
            if link.is_established:
                self.failure_detector.review(link, now)
            if now >= self.failure_detector.times_out_at(link):
                self.close(link, self.failure_detector.close_reason(link, now), now)
                continue
            may_be_early = is_ping_due and link.outbound and not link.suspicion
            early_s = PING_EARLY_SHARE * link.heartbeat.interval_s if may_be_early else 0.0
            if link.is_established and now >= link.ping_due_at() - early_s:
                self.ping(link, now)
        for ident, (_, opened_at) in list(self._self_links.items()):
            if now >= opened_at + SELF_LINK_TIMEOUT_S:
                self._close_self_link(ident, OURSELVES_REASON)
        for surplus in self._link_trimmer.choose(now):
            surplus.is_surplus = True
            self.close(surplus, SURPLUS_REASON, now, ByeCode.SURPLUS)

    def ping(self, link: Link, now: float) -> None:
        """Send a heartbeat on `link` immediately."""
        self._outbox.send(link.ident, Ping(link.next_ping(now), link.rtt_us()))

    def ignore_stall(self, stalled_s: float) -> None:
        """Extend the timeout of every link by `stalled_s`, the time during which this process did not run and so could
        not hear from its neighbours.
        """
        for link in self._links:
            link.heard_at += stalled_s
            link.tcp_heard_at += stalled_s
            link.pings.clear()

    def deadline(self) -> float | None:
        """Return when `tick` must next close a surplus link or a link to ourselves, or None if there is none."""
        due = [opened_at + SELF_LINK_TIMEOUT_S for _, opened_at in self._self_links.values()]
        if (trim_at := self._link_trimmer.deadline()) is not None:
            due.append(trim_at)
        return min(due, default=None)

    def heartbeat_deadline(self) -> float:
        """Return when `tick` must next send a ping or act on a silent link, or infinity if there are no links."""
        detector, due = self.failure_detector, [inf]
        for link in self._links:
            if link.is_established:
                due += link.ping_due_at(), detector.review_at(link)
            else:
                due.append(detector.times_out_at(link))
        return min(due)

    def self_link_received(self, ident: LinkId, hello: Hello | None, now: float) -> None:
        """Close a link whose remote end has our own key. If its Hello carries an epoch other than ours, report that
        another machine has our identity.

        `hello` is None if the link has ended or has sent something other than a Hello.
        """
        if ident not in self._self_links:
            return
        opened, _ = self._self_links[ident]
        if hello is None or hello.epoch == self._own_record.epoch:
            self._close_self_link(ident, OURSELVES_REASON)
            return
        self._clones.link_seen(opened.address, hello.epoch, now)
        self._outbox.changed(self._me)
        if opened.target is not None:
            self._dialer.targets.cloned(opened.target)
        self._close_self_link(ident, "another machine with this peer's identity")

    def _make_room(self, link: Link, now: float) -> str | None:
        """Return why a new link must be rejected, or None to accept it. This may evict another link."""
        count = self._links.count(link.peer)
        if count >= LINKS_PER_PEER_MAX:
            return f"no room: there are {count} links to this peer"
        if not link.outbound and not self._shares.take(self._shares.of_link(link), now, work_us=LINK_US):
            return "no time: too much has come from there"
        is_full = len(self._links) >= LINKS_MAX or not self._link_trimmer.has_room(link.peer, link.address)
        # A second link to a neighbour is accepted even at the limit. Both ends must see the same links to agree on
        # which one to keep.
        if not is_full or count == 1:
            return None
        reason = f"no room: there are {len(self._links)} links"
        if (displaced := self._link_trimmer.displaced(now)) is None:
            return reason
        self.close(displaced, reason, now, ByeCode.BUSY)
        return None

    def _self_link_opened(self, event: LinkOpened, now: float) -> None:
        self._dialer.found(event.target, event.peer, now)
        if len(self._self_links) >= SELF_LINKS_MAX:
            self._outbox.close(event.link, OURSELVES_REASON)
            return
        self._self_links[event.link] = (event, now)
        self._outbox.send(event.link, self._hello(0))

    def _close_self_link(self, ident: LinkId, reason: str) -> None:
        del self._self_links[ident]
        self._outbox.close(ident, reason)

    def _hello(self, serial: int, *, is_direct: bool = False) -> Hello:
        direct = (wire.DIRECT_FEATURE, wire.LONG_HEARTBEAT_FEATURE) if is_direct else ()
        features = (wire.DOCUMENTS_FEATURE, *direct)
        return Hello(wire.WIRE_OLDEST, wire.WIRE_NEWEST, self._own_record.epoch, serial, features)

    def _refuse(self, event: LinkOpened, reason: str, now: float) -> None:
        others = self._dialer.addresses_of_others(event.peer, self._router.is_reachable)
        self._outbox.send(event.link, bye(reason, ByeCode.BUSY, others))
        self._outbox.close(event.link, reason)
        if event.target is not None:
            self._dialer.failed(event.target, Reason(reason), now)

    def _publish_neighbours(self, *, is_urgent: bool, now: float) -> None:
        neighbours = self._links.neighbours()
        self._own_record.set_neighbours(neighbours, is_urgent=is_urgent, now=now)
        self._router.set_links(self._me, neighbours)
