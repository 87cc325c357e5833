"""Passes questions that are not about the mesh on to the resolvers of the host, and keeps the answers for their TTL."""

import asyncio
import copy
import io
import os
import time
from collections.abc import Callable, Collection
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

from weavemesh.base.types import IPAddress
from weavemesh.dns.resolver_problem import Outcome, State
from weavemesh.dns.zone import is_short
from weavemesh.linux import resolv_conf

CACHED_MAX: Final = 1000
"""An answer has some KiB in memory."""
PAYLOAD_BYTES: Final = 1232
"""The largest answer over UDP that needs no fragments on usual paths (DNS flag day 2020). Others come over TCP."""
DEADLINE_S: Final = 4.5
"""Clients ask again after 5 s (resolv.conf(5))."""

_TESTS: Final = dns.name.from_text(resolv_conf.TEST_DOMAIN)
_DEFAULT: Final = ip_address("127.0.0.1")
"""The C library asks this server if the file names none."""
_PRIVATE: Final = tuple(
    map(
        ip_network, ("10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1", "fc00::/7")
    )
)


class Forwarder:
    """Asks the servers in resolv.conf."""

    def __init__(
        self, own: Callable[[], Collection[IPAddress]], *, path: str = resolv_conf.PATH, port: int = 53
    ) -> None:
        """`own` are the addresses of this server, which must not ask itself."""
        self._own, self._path, self._port = own, path, port
        self._cache = dns.resolver.LRUCache(CACHED_MAX)
        self._resolver: dns.asyncresolver.Resolver | None = None
        self._read_from: object = None
        self._file = resolv_conf.ResolvConf()
        self._outcome: Outcome | None = None
        self._failed_at: float | None = None
        self._test_name: dns.name.Name | None = None
        self._is_loop = False
        """The question of the last test has come back to this server."""
        self.test_due = asyncio.Event()
        """Set if the resolvers may not work."""

    @property
    def servers(self) -> tuple[str, ...]:
        """The addresses of the host's resolvers."""
        return tuple(map(str, self._current().nameservers))

    def knows(self, query: Message) -> bool:
        """Whether the answer is in the cache."""
        question = query.question[0]
        kinds = (question.rdtype, dns.rdatatype.ANY)  # ANY: there is no such name
        return any(self._cache.get((question.name, kind, question.rdclass)) for kind in kinds)

    async def answer(self, query: Message) -> Message:
        """The response to a query with one question."""
        question = query.question[0]
        if question.name == self._test_name:
            self._is_loop = True
            return refusal(query, dns.rcode.REFUSED)
        response = make_response(query, recursion_available=True)
        try:
            answer = await self._current().resolve(
                question.name, question.rdtype, question.rdclass, raise_on_no_answer=False, lifetime=DEADLINE_S
            )
            upstream, ttl_s = answer.response, max(0, int(answer.expiration - time.time()))
        except dns.resolver.NXDOMAIN as error:
            upstream, ttl_s = error.response(question.name), 0  # type: ignore[no-untyped-call]
        except (dns.exception.DNSException, OSError):
            if not question.name.is_subdomain(_TESTS):
                self._failed_at = time.monotonic()
            self.test_due.set()  # the cause may be this one name
            return refusal(query, dns.rcode.SERVFAIL)
        # Some top-level domains have addresses. A client that asks for the stopped container `ai` must not get them.
        if is_short(query) and not _is_private(upstream):
            return response
        response.set_rcode(upstream.rcode())
        for ours, theirs in ((response.answer, upstream.answer), (response.authority, upstream.authority)):
            for rrset in theirs:
                ours.append(dns.rrset.from_rdata_list(rrset.name, min(rrset.ttl, ttl_s), list(rrset)))
        return response

    async def test(self) -> None:
        """Ask the resolvers for a name that does not exist, and remember whether they answer."""
        resolver = self._current()
        name = self._test_name = dns.name.from_text(resolv_conf.unknown_name())
        self._is_loop = False
        self.test_due.clear()
        # Each server gets its turn.
        tester = copy.copy(resolver)
        tester.timeout, tester.cache = DEADLINE_S / max(2, len(resolver.nameservers)), None
        outcome: Outcome = "answers"
        try:
            await tester.resolve(name, raise_on_no_answer=False, lifetime=DEADLINE_S)
        except dns.resolver.NXDOMAIN:
            pass
        except (dns.exception.DNSException, OSError):
            outcome = "loop" if self._is_loop else "fails"
        if resolver is self._resolver:  # otherwise the file has changed meanwhile
            self._outcome = outcome

    def state(self) -> State:
        """What is known about the present resolvers."""
        self._current()
        return State(self._file, self.servers, self._outcome, self._failed_at)

    def _current(self) -> dns.asyncresolver.Resolver:
        """A resolver for the current content of the file."""
        try:
            status = os.stat(self._path)
            file: object = (status.st_ino, status.st_mtime_ns, status.st_size)
        except OSError:
            file = os.path.islink(self._path)
        version = (file, frozenset(self._own()))
        if self._resolver is None or version != self._read_from:
            self._read_from = version
            self._file, self._outcome, self._failed_at = resolv_conf.read(self._path), None, None
            self._resolver = self._make_resolver()
            # A resolver on this host may pass its questions on to the agent.
            if any(server.is_loopback for server in self._file.servers or (_DEFAULT,)):
                self.test_due.set()
        return self._resolver

    def _make_resolver(self) -> dns.asyncresolver.Resolver:
        resolver = dns.asyncresolver.Resolver(configure=False)
        resolver.read_resolv_conf(io.StringIO(f"nameserver {_DEFAULT}\noptions {' '.join(self._file.options)}"))
        own = self._own()
        resolver.nameservers = [str(server) for server in self._file.servers or (_DEFAULT,) if server not in own]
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


def refusal(query: Message, rcode: dns.rcode.Rcode) -> Message:
    """A response without records."""
    response = make_response(query, recursion_available=True)
    response.set_rcode(rcode)
    return response
