"""Passes questions that are not about the mesh on to the resolvers of the host, and keeps the answers for their TTL."""

import copy
import io
import time
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

import dns.asyncresolver
import dns.exception
import dns.flags
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.resolver
import dns.rrset
from dns.message import Message, make_response

from weavemesh.dns.resolvers import DEFAULT, Resolvers, State
from weavemesh.dns.zone import PAYLOAD_BYTES, refusal
from weavemesh.linux import resolv_conf

CACHED_MAX: Final = 1000
"""An answer has some KiB in memory."""
DEADLINE_S: Final = 4.5
"""Clients ask again after 5 s (resolv.conf(5))."""

_TESTS: Final = dns.name.from_text(resolv_conf.TEST_DOMAIN)
_PRIVATE: Final = tuple(
    map(
        ip_network, ("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1", "fc00::/7")
    )
)


class Forwarder:
    """Asks the servers in resolv.conf."""

    def __init__(self, resolvers: Resolvers, *, port: int = 53) -> None:
        self._resolvers, self._port = resolvers, port
        self._cache = dns.resolver.LRUCache(CACHED_MAX)
        self._state = resolvers.current()
        self._resolver = self._make_resolver()
        """For `_state`."""
        self._test_name: dns.name.Name | None = None
        self._is_loop = False
        """The question of the last test has come back to this server."""

    def knows(self, query: Message) -> bool:
        """Whether the answer is in the cache."""
        question = query.question[0]
        kinds = (question.rdtype, dns.rdatatype.ANY)  # ANY: there is no such name
        return any(self._cache.get((question.name, kind, question.rdclass)) for kind in kinds)

    async def answer(self, query: Message, *, allows_public: bool) -> Message:
        """The response to a query with one question. Without `allows_public`, it has only private addresses."""
        question = query.question[0]
        if question.name == self._test_name:
            self._is_loop = True
            return refusal(query, dns.rcode.REFUSED)
        response = make_response(query, recursion_available=True)
        state, resolver = self._current()
        is_known = self.knows(query)
        try:
            answer = await resolver.resolve(
                question.name, question.rdtype, question.rdclass, raise_on_no_answer=False, lifetime=DEADLINE_S
            )
            upstream, ttl_s = answer.response, max(0, int(answer.expiration - time.time()))
            if not is_known:
                self._resolvers.note_answer(answer.nameserver)
        except dns.resolver.NXDOMAIN as error:
            upstream, ttl_s = error.response(question.name), 0  # type: ignore[no-untyped-call]
        except (dns.exception.DNSException, OSError):
            if not question.name.is_subdomain(_TESTS):
                state.failed_at = time.monotonic()
            self._resolvers.test_due.set()  # the cause may be this one name
            return refusal(query, dns.rcode.SERVFAIL)
        if not allows_public and not _is_private(upstream):
            return response
        response.set_rcode(upstream.rcode())
        for ours, theirs in ((response.answer, upstream.answer), (response.authority, upstream.authority)):
            for rrset in theirs:
                ours.append(dns.rrset.from_rdata_list(rrset.name, min(rrset.ttl, ttl_s), list(rrset)))
        return response

    async def test(self) -> None:
        """Ask the resolvers for a name that does not exist, and remember whether they answer."""
        state, resolver = self._current()
        name = self._test_name = dns.name.from_text(resolv_conf.unknown_name())
        self._is_loop = False
        self._resolvers.test_due.clear()
        # Each server gets its turn.
        tester = copy.copy(resolver)
        tester.timeout, tester.cache = DEADLINE_S / max(2, len(resolver.nameservers)), None
        try:
            with suppress(dns.resolver.NXDOMAIN):
                await tester.resolve(name, raise_on_no_answer=False, lifetime=DEADLINE_S)
            state.outcome = "answers"
        except (dns.exception.DNSException, OSError):
            state.outcome = "loop" if self._is_loop else "fails"

    def _current(self) -> tuple[State, dns.asyncresolver.Resolver]:
        """For the current content of the file."""
        if (state := self._resolvers.current()) is not self._state:
            self._state = state
            self._resolver = self._make_resolver()
        return state, self._resolver

    def _make_resolver(self) -> dns.asyncresolver.Resolver:
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.read_resolv_conf(io.StringIO(f"nameserver {DEFAULT}\noptions {' '.join(self._state.file.options)}"))
        resolver.nameservers = list(self._state.servers)
        resolver.port = self._port
        resolver.cache = self._cache
        resolver.use_edns(0, 0, PAYLOAD_BYTES)
        return resolver


def _is_private(response: Message) -> bool:
    """Whether all addresses in the answer are of private networks, as those of a router's names for its LAN are."""
    return all(
        any(ip_address(record.address) in network for network in _PRIVATE)
        for rrset in response.answer
        if rrset.rdclass == dns.rdataclass.IN and rrset.rdtype in (dns.rdatatype.A, dns.rdatatype.AAAA)
        for record in rrset
    )
