"""Tracks the host's resolvers, and diagnoses why containers cannot resolve names outside the mesh.

Many hosts deliberately have no internet access. Unresponsive resolvers are therefore reported only while clients need
them and the host has a route to them. For the same reason, a host without a default route does not have to configure a
resolver.
"""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Collection
from ipaddress import IPv4Address, ip_address
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.containers.dns import codes
from weavemesh.linux import resolv_conf
from weavemesh.linux.resolv_conf import PATH, RESOLVED_PATH, RESOLVED_STUBS, ResolvConf, has_route

REMEMBERED_S: Final = 600.0
"""How long after a client's failed DNS query the host's resolvers may be reported as unresponsive. Without a recent
failure, nobody is assumed to need them.
"""
DEFAULT: Final = ip_address("127.0.0.1")
"""The resolver that the C library uses if resolv.conf lists none."""
_INTERNET: Final = ("203.0.113.1", "2001:db8::1")
"""Addresses reserved for documentation. Only a default route matches them, so they reveal whether the host has one."""

Outcome = Literal["answers", "fails", "loop"]
"""The result of a resolver health check. "loop" means that the query failed because it was forwarded back to the agent.
"""


class State(Struct):
    """The known state of the resolvers listed in one version of resolv.conf."""

    file: ResolvConf
    servers: tuple[str, ...]
    """The resolvers that the agent queries, which exclude the agent's own addresses."""
    outcome: Outcome | None = None
    """The result of the last health check, or None if none has run yet."""
    failed_at: float | None = None
    """Monotonic time at which a client's query last failed, or None if none has failed."""
    answering: str | None = None
    """The resolver that responded most recently, or None if none has been recorded."""
    needs_backup: bool = False
    """True from a response of a later resolver until the first one has passed a health check."""

    @property
    def may_loop(self) -> bool:
        """True if a resolver is on a loopback address, and no health check has yet shown whether it forwards queries
        back to the agent.
        """
        return self.outcome is None and any(ip_address(server).is_loopback for server in self.servers)

    def problem(self) -> Problem | None:
        """Return the reason why containers cannot resolve external names, or None if the resolvers work or are not
        needed.
        """
        add = f"add a line `nameserver ADDRESS` with a resolver of your network to {PATH}"
        servers = " and ".join(self.servers)
        is_needed = self.failed_at is not None and time.monotonic() - self.failed_at < REMEMBERED_S
        if not self.servers:
            code, cause = codes.NO_RESOLVER, f"{PATH} names only the agent itself"
            remedy = f"{add}, after that of the agent"
        elif self.outcome == "answers":
            return None
        elif self.outcome == "loop":
            code, cause = codes.RESOLVER_LOOP, f"the resolver at {servers} passes their queries back to the agent"
            remedy = "give it a resolver of your network, and let it ask the agent only about the domain of the mesh"
        elif not self.file.servers and (is_needed or has_route(_INTERNET)):
            code, cause = codes.NO_RESOLVER, f"{PATH} {self.file.failure or 'names no resolver'}"
            remedy = f"start the program that writes it, or write it again and {add}" if self.file.failure else add
        elif self.outcome == "fails" and is_needed and has_route(self.servers):
            code, cause = codes.RESOLVER_SILENT, f"the agent gets no answer from {servers}"
            remedy = (
                f"check that this resolver works and that no firewall blocks port 53, or name another one in {PATH}"
            )
        else:
            return None
        return code(f"containers cannot resolve names outside the mesh: {cause}", remedy=remedy)


class Resolvers:
    """Tracks the resolvers in resolv.conf, and rereads the file when it changes."""

    def __init__(self, own: Callable[[], Collection[IPAddress]], *, path: str = PATH) -> None:
        """Track the file at `path`. `own` returns the agent's own addresses, which are never used as resolvers."""
        self._own, self._path = own, path
        self._version: object = None
        self._state = State(ResolvConf(), ())
        self.test_due = asyncio.Event()
        """Set when the resolvers may be failing and need a health check."""
        self.changed = asyncio.Event()
        """Set when the result of `fallback_resolver` may have changed."""

    def current(self) -> State:
        """Return the resolvers in resolv.conf, together with what is known about their health.

        The same object is returned until resolv.conf changes or the agent's DNS server gets different addresses.
        """
        try:
            status = os.stat(self._path)
            stamp: object = (status.st_ino, status.st_mtime_ns, status.st_size)
        except OSError:
            stamp = os.path.islink(self._path)
        own = frozenset(self._own())
        if (stamp, own) != self._version:
            self._version, file = (stamp, own), resolv_conf.read(self._path)
            self._state = State(file, tuple(str(server) for server in file.servers or (DEFAULT,) if server not in own))
            self.changed.set()
        return self._state

    def search_domains(self) -> set[str]:
        """Return the domains that the host's programs append. Without any, glibc uses that of the host's name."""
        domains = self.current().file.search or (socket.gethostname().partition(".")[2],)
        return {domain.lower().rstrip(".") for domain in domains}

    def note_answer(self, server: str | None) -> None:
        """Record that the resolver `server` has answered, so that it is preferred for queries while no agent is
        running.

        Does nothing if resolv.conf has the `rotate` option.
        """
        if server != self._state.answering and "rotate" not in self._state.file.options:
            self._state.answering = server
            self.changed.set()
            if server != self._state.servers[0] and not self._state.needs_backup:
                self._state.needs_backup = True
                self.test_due.set()

    def behind_stub(self) -> tuple[str, ...] | None:
        """Return the upstream resolvers of systemd-resolved, or None if this host does not use systemd-resolved."""
        if not set(RESOLVED_STUBS).intersection(self.current().servers):
            return None
        return tuple(str(server) for server in resolv_conf.read(RESOLVED_PATH).servers if server not in self._own())

    def fallback_resolver(self) -> IPv4Address | None:
        """Return the IPv4 resolver that receives containers' queries while no agent is running, or None if there is
        none.

        Containers cannot query systemd-resolved, which accepts packets only from the loopback device. If the host uses
        systemd-resolved, one of its upstream resolvers is returned instead. Docker does the same.
        """
        state = self.current()
        for server in sorted(state.servers if state.file.servers else (), key=lambda server: server != state.answering):
            addresses = resolv_conf.read(RESOLVED_PATH).servers if server in RESOLVED_STUBS else ()
            for address in addresses or (ip_address(server),):
                if address.version == 4 and address not in self._own():
                    return address
        return None
