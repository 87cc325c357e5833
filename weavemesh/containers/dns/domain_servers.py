"""Forwards queries for the domains in the mesh file's `resolvers` section to their servers, and checks their health."""

import asyncio
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from dns.message import make_query
from dns.rdatatype import RdataType

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.problem import Problem
from weavemesh.containers.dns import codes
from weavemesh.containers.dns.resolvers import REMEMBERED_S
from weavemesh.containers.dns.upstream import Reply, Upstream

DEADLINE_S: Final = 4.5
"""Timeout for a forwarded query. It is short enough for the client to get SERVFAIL before glibc retries after 5 s."""
TEST_INTERVAL_S, FAILING_TEST_INTERVAL_S = 60.0, 5.0


class _Domain:
    def __init__(self, servers: Sequence[str]) -> None:
        self.servers, self.upstream = servers, Upstream(servers, (), port=DNS_PORT)
        self.failing: list[str] = []
        """The servers that failed the last health check."""
        self.failed_at = -inf
        """When a client's query got no usable response, unless a later one has got one."""
        self.answered: bytes | None = None
        """The last query of a client that got a usable response."""


class DomainServers:
    """Forwards DNS queries for the domains in the mesh file's `resolvers` section to the servers listed there."""

    def __init__(self) -> None:
        self._domains: dict[str, _Domain] = {}
        self._test_due = asyncio.Event()

    def set_servers(self, servers: Mapping[str, Sequence[str]]) -> None:
        """Replace the mapping from domains to their servers, and schedule a health check."""
        kept = {name: domain for name, domain in self._domains.items() if servers.get(name) == domain.servers}
        self._domains = {name: kept.get(name) or _Domain(listed) for name, listed in servers.items()}
        self._test_due.set()

    def ask(self, name: str, query: bytes) -> asyncio.Future[Reply | None]:
        """Send a query to the servers of the domain `name`, as `Upstream.ask` does."""
        asked = self._domains[name].upstream.ask(query, deadline_s=DEADLINE_S)
        asked.add_done_callback(partial(self._note, self._domains[name], query))
        return asked

    def _note(self, domain: _Domain, query: bytes, asked: asyncio.Future[Reply | None]) -> None:
        reply = None if asked.cancelled() else asked.result()
        if reply is not None and reply.is_final:
            domain.failed_at, domain.answered = -inf, query
            domain.failing = [server for server in domain.failing if server != reply.server]
        else:
            domain.failed_at = time.monotonic()
        if not domain.failing and (reply is None or not reply.is_final or reply.server != domain.servers[0]):
            self._test_due.set()

    async def run(self) -> None:
        """Check the health of all servers periodically and after a failed query, until cancelled."""
        while True:
            self._test_due.clear()
            await asyncio.gather(*map(_test, self._domains, self._domains.values()))
            await asyncio.sleep(1)
            is_failing = any(domain.failing for domain in self._domains.values())
            interval_s = FAILING_TEST_INTERVAL_S if is_failing else TEST_INTERVAL_S if self._domains else None
            with suppress(TimeoutError):
                async with asyncio.timeout(interval_s):
                    await self._test_due.wait()

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each domain in which at least one server failed its last health check."""
        for name, domain in self._domains.items():
            if domain.failing:
                effect = "do not resolve" if len(domain.failing) == len(domain.servers) else "resolve more slowly"
                yield codes.DOMAIN_SERVER_SILENT(
                    f"names in {name} {effect}: this host gets no usable answer from {' and '.join(domain.failing)}",
                    remedy="check that the server runs, that a route leads there, that it serves this host, and that "
                    "it does not pass these queries back to the mesh",
                    subject=name,
                )


async def _test(name: str, domain: _Domain) -> None:
    async def fails(server: str) -> bool:
        upstream = Upstream([server], (), port=DNS_PORT)
        query = make_query(f"wm-test-{secrets.token_hex(4)}.{name}", RdataType.A)
        reply = await upstream.ask(query.to_wire()[2:], deadline_s=DEADLINE_S)
        if reply is None or reply.is_final:
            return reply is None
        # Some routers refuse every unknown name, and AAAA queries for known ones. An error response therefore marks the
        # server as failing only if clients' queries fail too, and so does one that has worked before.
        if time.monotonic() > domain.failed_at + REMEMBERED_S:
            return False
        reply = await upstream.ask(domain.answered, deadline_s=DEADLINE_S) if domain.answered else None
        return reply is None or not reply.is_final

    failures = await asyncio.gather(*map(fails, domain.servers))
    domain.failing = [server for server, has_failed in zip(domain.servers, failures, strict=True) if has_failed]
