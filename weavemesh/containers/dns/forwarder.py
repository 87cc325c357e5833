"""Forwards queries for names outside the mesh to the host's resolvers, and caches the responses."""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Container
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Final

import dns.flags
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rrset
from dns.message import Message, make_query, make_response
from dns.rdata import GenericRdata
from dns.rdatatype import RdataType
from dns.rdtypes.ANY.CNAME import CNAME

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.notifier import Notifier
from weavemesh.containers.dns.domain_servers import DomainServers
from weavemesh.containers.dns.resolvers import Resolvers, State
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.upstream import Reply, Upstream
from weavemesh.containers.dns.wire import Question, read_message, text_of
from weavemesh.containers.dns.zone import PAYLOAD_BYTES, error_response
from weavemesh.linux import resolv_conf

CACHED_MAX: Final = 1000
"""Maximum number of cached responses."""
CACHED_S_MAX: Final = 30
"""Maximum time to cache a response. A resolver's view can change while resolv.conf stays the same, as when a VPN
connects, or a laptop moves to another network whose router has the same address.
"""
DOUBTFUL_S_MAX: Final = 5
"""The same for negative responses and for those of a backup resolver, which are often due to an outage."""
DEADLINE_S: Final = 9.0
"""Timeout for a forwarded query. glibc gives up after two attempts of 5 s each (resolv.conf(5))."""
TEST_DEADLINE_S: Final = 4.5

ENGINE_SUFFIX: Final = ".dns.podman"
"""A container that is also in a network of Podman's asks that network's server if we refuse, but not after NXDOMAIN."""
_QUERY_FLAGS: Final = dns.flags.RD | dns.flags.AD | dns.flags.CD
_RESPONSE_FLAGS: Final = dns.flags.TC | dns.flags.AD | dns.flags.CD
_TESTS: Final = f".{resolv_conf.TEST_DOMAIN}".rstrip(".")
_PRIVATE: Final = tuple(
    map(
        ip_network, ("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1", "fc00::/7")
    )
)


class Forwarder:
    """A caching forwarder that queries the servers in resolv.conf, or the servers that the mesh file assigns to a
    domain.
    """

    def __init__(self, resolvers: Resolvers, *, port: int = DNS_PORT) -> None:
        self._resolvers, self._port = resolvers, port
        self._state = resolvers.current()
        self._upstream = Upstream(self._state.servers, self._state.file.options, port=port)
        self._cache: OrderedDict[bytes, Reply] = OrderedDict()
        """The cached responses, least recently used first."""
        self._pending: dict[bytes, asyncio.Future[Reply | None]] = {}
        self.changed = Notifier[()]("a change of the resolvers")
        self._signed, self.domains = SignedDns(), DomainServers()
        self.parents: Container[str] = ()
        """The domains above the mesh file's names."""
        self._test_name = ""
        self._is_loop = False
        """True if the last health check query was forwarded back to this server."""

    def set_signed(self, signed: SignedDns) -> None:
        """Apply the `names` and `resolvers` sections of the mesh file, and clear the cache."""
        self._signed = signed
        self.parents = {name[at + 1 :] for name in signed.public_names for at in range(len(name)) if name[at] == "."}
        self.domains.set_servers(signed.resolvers)
        self._forget()

    def domain_of(self, name: str) -> str | None:
        """Return the domain in the mesh file's `resolvers` section that contains `name`, or None if there is none."""
        return self._signed.domain_of(name) if self._signed.resolvers else None

    def refusal(self, question: Question) -> dns.rcode.Rcode | None:
        """Return the response code for a query that must not be forwarded, and otherwise None."""
        if question.name == self._test_name:
            self._is_loop = True
            return dns.rcode.REFUSED
        if question.name.endswith(ENGINE_SUFFIX):
            return dns.rcode.REFUSED
        if self._signed.is_unknown and question.name not in self._signed.spared:
            return dns.rcode.SERVFAIL
        return dns.rcode.NOTIMP if question.kind in (RdataType.AXFR, RdataType.IXFR) else None

    def cached(self, forwarded: bytes) -> Reply | None:
        """Return the unexpired reply to a query in the form of `PlainQuery.forwarded`, if there is one."""
        reply = self._cache.get(forwarded)
        if reply is None or reply.age_s >= lifetime_s(reply):
            return None
        self._cache.move_to_end(forwarded)
        return reply

    async def fetch(self, query: Message) -> Reply | None:
        """Return the cached or a new reply to a query with a single question, or None if no resolver responds."""
        self.follow_resolvers()
        question, flags = query.question[0], query.flags & _QUERY_FLAGS
        message = make_query(question.name.canonicalize(), question.rdtype, question.rdclass, flags=flags)
        # Some resolvers ignore queries with EDNS, so it is used only if the client used it.
        if query.edns >= 0:
            message.use_edns(0, query.ednsflags & dns.flags.DO, PAYLOAD_BYTES)
        forwarded = message.to_wire()[2:]
        return self.cached(forwarded) or await self.ask(text_of(question.name), forwarded)

    @staticmethod
    def response(query: Message, reply: Reply | None, *, allows_public: bool) -> Message:
        """Return the response to a query. Without `allows_public`, it is empty if the reply has a public address."""
        upstream, age_s = (None, 0) if reply is None else (read_message(reply.wire), reply.age_s)
        if upstream is None or _has_alias_loop(upstream):
            return error_response(query, dns.rcode.SERVFAIL)
        response = make_response(query, recursion_available=True)
        if not allows_public and not _is_private(upstream):
            return response
        response.flags |= upstream.flags & _RESPONSE_FLAGS
        response.ednsflags |= query.ednsflags & dns.flags.DO
        response.set_rcode(upstream.rcode())
        if upstream.rcode() == dns.rcode.FORMERR and upstream.edns < 0:
            # The missing OPT record tells the client to retry without EDNS (RFC 6891 §7).
            response.use_edns(edns=False)
        for ours, theirs in zip(response.sections[1:], upstream.sections[1:], strict=True):
            ours.extend(dns.rrset.from_rdata_list(rrset.name, max(0, rrset.ttl - age_s), [*rrset]) for rrset in theirs)
        return response

    def ask(self, name: str, forwarded: bytes) -> asyncio.Future[Reply | None]:
        """Send a query upstream, and cache the reply.

        Equal queries share one exchange. That also breaks loops: a query that comes back just waits for the original.
        """
        if forwarded in self._pending:
            return asyncio.shield(self._pending[forwarded])
        is_below = (self._signed.names or self._signed.spared) and self._signed.is_at_or_below_name(name)
        if domain := self.domain_of(name):
            asked = self.domains.ask(domain, forwarded)
        elif is_below and (servers := self._resolvers.behind_stub()) is not None:
            # systemd-resolved would send a name below one of the mesh file's back to this server.
            asked = Upstream(servers, (), port=self._port).ask(forwarded, deadline_s=DEADLINE_S)
        else:
            asked = self._upstream.ask(forwarded, deadline_s=DEADLINE_S)
            asked.add_done_callback(partial(self._note_health, self._state, name))
        self._pending[forwarded] = asked
        asked.add_done_callback(partial(self._remember, forwarded))
        return asked

    def _note_health(self, state: State, name: str, asked: asyncio.Future[Reply | None]) -> None:
        # On a busy host, queries to a silent resolver are cancelled before they can time out.
        if asked.cancelled() or (reply := asked.result()) is None or not reply.is_final:
            if not name.endswith(_TESTS) and not _is_dispensable(None if asked.cancelled() else asked.result()):
                state.failed_at = time.monotonic()
            # The failure may be specific to this name, so a health check decides.
            self._resolvers.test_due.set()
        elif state is self._state:
            self._resolvers.note_answer(reply.server)

    def _remember(self, forwarded: bytes, asked: asyncio.Future[Reply | None]) -> None:
        if self._pending.get(forwarded) is asked:
            del self._pending[forwarded]
            if not asked.cancelled() and (reply := asked.result()) and lifetime_s(reply):
                self._cache[forwarded] = reply
                if len(self._cache) > CACHED_MAX:
                    self._cache.popitem(last=False)

    def _forget(self) -> None:
        self._cache.clear()
        self._pending.clear()
        self.changed.notify()

    async def test(self) -> None:
        """Check the health of the host's resolvers by sending them a query for a nonexistent name, and record the
        outcome.
        """
        state, upstream = self.follow_resolvers()
        name = self._test_name = resolv_conf.unknown_name().rstrip(".")
        self._is_loop = False
        self._resolvers.test_due.clear()
        reply = await upstream.ask(make_query(name, RdataType.A).to_wire()[2:], deadline_s=TEST_DEADLINE_S)
        if reply is not None and reply.is_final:
            state.outcome = "answers"
            if state is self._state:
                self._resolvers.note_answer(reply.server)
                state.needs_backup &= reply.is_from_backup
        else:
            state.outcome = "loop" if self._is_loop else "fails"

    def follow_resolvers(self) -> tuple[State, Upstream]:
        """Return the resolvers that resolv.conf currently lists, with their health, and a DNS client that queries them.

        The cache is cleared when the servers change, because other resolvers, such as a VPN's, may know different
        names.
        """
        if (state := self._resolvers.current()) is not self._state:
            if state.servers != self._state.servers:
                self._forget()
            self._state = state
            self._upstream = Upstream(state.servers, state.file.options, port=self._port)
        return state, self._upstream


def lifetime_s(reply: Reply) -> int:
    """Return how long a reply may be cached."""
    if reply.layout is None:
        return 0
    is_doubtful = reply.is_from_backup or reply.is_negative
    return min(reply.layout.lifetime_s, DOUBTFUL_S_MAX if is_doubtful else CACHED_S_MAX)


def _is_dispensable(error: Reply | None) -> bool:
    """Return whether an error response is for a type that clients ask for beside A, so that their lookup can succeed.

    dnsmasq without an upstream refuses these types for the names that it knows.
    """
    response = None if error is None else read_message(error.wire)
    kinds = [question.rdtype for question in response.question] if response else []
    return kinds in ([RdataType.AAAA], [RdataType.HTTPS])


def _has_alias_loop(response: Message) -> bool:
    """Return whether the response's CNAME records form a loop, which is an error (RFC 1034 §3.6.2)."""
    targets = {rrset.name: record.target for rrset in response.answer for record in rrset if isinstance(record, CNAME)}
    return bool(targets) and targets.keys() >= set(targets.values())


def _is_private(response: Message) -> bool:
    """Return whether all addresses in the answer section are private, as they are for the LAN names that a router
    serves.
    """
    return all(
        not isinstance(record, GenericRdata) and any(ip_address(record.address) in network for network in _PRIVATE)
        for rrset in response.answer
        if rrset.rdclass == dns.rdataclass.IN and rrset.rdtype in (RdataType.A, RdataType.AAAA)
        for record in rrset
    )
