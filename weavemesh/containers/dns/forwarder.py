"""Forwards queries for names outside the mesh to the host's resolvers, and caches the responses."""

import time
from collections import OrderedDict
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

import dns.flags
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rrset
from dns.message import Message, make_query, make_response
from dns.rdata import GenericRdata
from dns.rdatatype import RdataType
from dns.rdtypes.ANY.CNAME import CNAME
from dns.rdtypes.ANY.SOA import SOA

from weavemesh.containers.dns.domain_servers import DomainServers
from weavemesh.containers.dns.resolvers import Resolvers, State
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.upstream import Upstream
from weavemesh.containers.dns.wire import text_of
from weavemesh.containers.dns.zone import PAYLOAD_BYTES, error_response
from weavemesh.linux import resolv_conf

CACHED_MAX: Final = 1000
"""Maximum number of cached responses. Each takes a few KiB of memory."""
CACHED_S_MAX: Final = 86400
DEADLINE_S: Final = 9.0
"""Timeout for a forwarded query. glibc gives up after two attempts of 5 s each (resolv.conf(5))."""
TEST_DEADLINE_S: Final = 4.5

_QUERY_FLAGS: Final = dns.flags.RD | dns.flags.AD | dns.flags.CD
_RESPONSE_FLAGS: Final = dns.flags.TC | dns.flags.AD | dns.flags.CD
_TESTS: Final = dns.name.from_text(resolv_conf.TEST_DOMAIN)
_PRIVATE: Final = tuple(
    map(
        ip_network, ("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1", "fc00::/7")
    )
)


_Key = tuple[dns.name.Name, int, int, int, int]
"""A cache key, which consists of all parts of a query that affect the response."""


class _Cached(NamedTuple):
    response: Message
    received_at: float
    expires_at: float


class Forwarder:
    """A caching forwarder that queries the servers in resolv.conf, or the servers that the mesh file assigns to a
    domain.
    """

    def __init__(self, resolvers: Resolvers, *, port: int = 53) -> None:
        self._resolvers, self._port = resolvers, port
        self._state = resolvers.current()
        self._upstream = Upstream(self._state.servers, self._state.file.options, port=port)
        self._cache: OrderedDict[_Key, _Cached] = OrderedDict()
        """The cached responses, least recently used first."""
        self._signed, self.domains = SignedDns(), DomainServers()
        self._test_name: dns.name.Name | None = None
        self._is_loop = False
        """True if the last health check query was forwarded back to this server."""

    def set_signed(self, signed: SignedDns) -> None:
        """Apply the `names` and `resolvers` sections of the mesh file, and clear the cache."""
        self._signed = signed
        self.domains.set_servers(signed.resolvers)
        self._cache.clear()

    def domain_of(self, name: dns.name.Name) -> str | None:
        """Return the domain in the mesh file's `resolvers` section that contains `name`, or None if there is none."""
        return self._signed.domain_of(text_of(name)) if self._signed.resolvers else None

    def has_cached(self, query: Message) -> bool:
        """Return whether the cache holds an unexpired response to the query."""
        self._current()
        cached = self._cache.get(_key(query))
        return cached is not None and time.monotonic() < cached.expires_at

    async def answer(self, query: Message, *, allows_public: bool) -> Message:
        """Return the response to a query with a single question, from the cache or from upstream.

        Unless `allows_public` is true, a response that contains a public address is replaced by an empty response.
        """
        question = query.question[0]
        if question.name == self._test_name:
            self._is_loop = True
            return error_response(query, dns.rcode.REFUSED)
        if question.rdtype in (RdataType.AXFR, RdataType.IXFR):
            return error_response(query, dns.rcode.NOTIMP)
        upstream: Message | None
        if self.has_cached(query):
            self._cache.move_to_end(key := _key(query))
            upstream, age_s = self._cache[key].response, int(time.monotonic() - self._cache[key].received_at)
        else:
            upstream, age_s = await self._ask(query), 0
        if upstream is None or _has_alias_loop(upstream):
            return error_response(query, dns.rcode.SERVFAIL)
        response = make_response(query, recursion_available=True)
        if not allows_public and not _is_private(upstream):
            return response
        response.flags |= upstream.flags & _RESPONSE_FLAGS
        response.ednsflags |= query.ednsflags & dns.flags.DO
        response.set_rcode(upstream.rcode())
        for ours, theirs in zip(response.sections[1:], upstream.sections[1:], strict=True):
            ours.extend(dns.rrset.from_rdata_list(rrset.name, max(0, rrset.ttl - age_s), [*rrset]) for rrset in theirs)
        return response

    async def _ask(self, query: Message) -> Message | None:
        """Send a query upstream and return the response, or None if no resolver responds.

        EDNS is used only if the client used it, because some resolvers do not respond to EDNS queries.
        """
        question = query.question[0]
        state, upstream = self._current()
        forwarded = make_query(question.name, question.rdtype, question.rdclass, flags=query.flags & _QUERY_FLAGS)
        if query.edns >= 0:
            forwarded.use_edns(0, query.ednsflags & dns.flags.DO, PAYLOAD_BYTES)
        signed, reply = self._signed, None
        if domain := self.domain_of(question.name):
            reply = await self.domains.ask(domain, forwarded, key=_key(query))
            if reply is not None and reply.is_final and signed is self._signed:
                self._remember(_key(query), reply.response)
            return None if reply is None else reply.response
        # For subdomains of the names in the mesh file, query systemd-resolved's upstream servers directly, because
        # systemd-resolved itself would send the query back to this server.
        is_below = signed.names and signed.is_at_or_below_name(text_of(question.name))
        if is_below and (servers := self._resolvers.behind_stub()) is not None:
            reply = await Upstream(servers, (), port=self._port).ask(forwarded, deadline_s=DEADLINE_S)
            return None if reply is None else reply.response
        try:
            reply = await upstream.ask(forwarded, deadline_s=DEADLINE_S)
        finally:
            # Record the failure even if this task is cancelled. On a busy host, queries to an unresponsive resolver are
            # cancelled to make room for newer queries before they can time out.
            if reply is None or not reply.is_final:
                if not question.name.is_subdomain(_TESTS):
                    state.failed_at = time.monotonic()
                # The failure may be specific to this name, so schedule a health check to find out whether the resolvers
                # work.
                self._resolvers.test_due.set()
        if reply is not None and reply.is_final and state is self._state and signed is self._signed:
            self._resolvers.note_answer(reply.server)
            self._remember(_key(query), reply.response)
        return None if reply is None else reply.response

    def _remember(self, key: _Key, response: Message) -> None:
        self._cache.pop(key, None)
        if lifetime_s := _lifetime_s(response):
            now = time.monotonic()
            self._cache[key] = _Cached(response, now, now + lifetime_s)
            if len(self._cache) > CACHED_MAX:
                self._cache.popitem(last=False)

    async def test(self) -> None:
        """Check the health of the host's resolvers by sending them a query for a nonexistent name, and record the
        outcome.
        """
        state, upstream = self._current()
        name = self._test_name = dns.name.from_text(resolv_conf.unknown_name())
        self._is_loop = False
        self._resolvers.test_due.clear()
        reply = await upstream.ask(make_query(name, RdataType.A), deadline_s=TEST_DEADLINE_S)
        if reply is not None and reply.is_final:
            state.outcome = "answers"
        else:
            state.outcome = "loop" if self._is_loop else "fails"

    def _current(self) -> tuple[State, Upstream]:
        """Return the resolvers that resolv.conf currently lists, with their health, and a DNS client that queries them.

        The cache is cleared when the servers change, because other resolvers, such as a VPN's, may know different
        names.
        """
        if (state := self._resolvers.current()) is not self._state:
            if state.servers != self._state.servers:
                self._cache.clear()
            self._state = state
            self._upstream = Upstream(state.servers, state.file.options, port=self._port)
        return state, self._upstream


def _key(query: Message) -> _Key:
    question = query.question[0]
    return question.name, question.rdtype, question.rdclass, query.flags & _QUERY_FLAGS, query.ednsflags & dns.flags.DO


def _lifetime_s(response: Message) -> int:
    """Return how long a response may be cached. The result is 0 for a truncated response, and for a negative response
    without an SOA record (RFC 2308 §5).
    """
    kind = response.question[0].rdtype
    limits_s = [record.minimum for rrset in response.authority for record in rrset if isinstance(record, SOA)]
    is_positive = any(kind in (rrset.rdtype, RdataType.ANY) for rrset in response.answer)
    if response.flags & dns.flags.TC or not (is_positive or limits_s):
        return 0
    return min(CACHED_S_MAX, *limits_s, *(rrset.ttl for section in response.sections[1:] for rrset in section))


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
