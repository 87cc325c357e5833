"""Knows the resolvers that count, and starts to follow look-ups with the first pod."""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.on_demand import OnDemand
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress
from weavemesh.domains.reuse import AddressReuse
from weavemesh.host import Host
from weavemesh.linux import resolv_conf
from weavemesh.pods.model import GATEWAY_IPV4
from weavemesh.policy.service import PolicyService

if TYPE_CHECKING:
    from weavemesh.domains.follower import Follower

RESOLVER_FILES: Final = (resolv_conf.PATH, "/run/systemd/resolve/resolv.conf")
"""If the first one names only systemd-resolved, container runtimes give pods the second one."""
CHECK_INTERVAL_S: Final = 2.0
"""Between two looks at these files, while answers are held."""
IDLE_INTERVAL_S: Final = 60.0


class DomainService(Service):
    """The `Holder` of the network policies. It is ready when the answers are held that must be."""

    def __init__(self, host: Host, *, policy: PolicyService) -> None:
        self._host, self._policy = host, policy
        self._domains = self._policy.domains
        self._domains.holder = self
        self._reuse = AddressReuse(host.directory, self._policy.endpoints, self._domains)
        self._follower = OnDemand(self._build_follower)
        self._of_host = _resolvers_of_host()
        self._resolvers = self.resolvers()
        """As they were at the last notification."""
        self._is_started = False
        self._held_changed = asyncio.Event()
        self._domains.pods_changed.watch(self._held_changed.set)
        for changed in (host.directory.own_changed, self._policy.sources.changed, self._domains.pods_changed):
            changed.watch(self._review)
        host.peers.watch(self._review_resolvers)

    def _build_follower(self) -> "Follower":
        from weavemesh.domains.follower import Follower  # not at the top: a host may have no pods

        return Follower(self._domains, tunnel=self._host.config.interface)

    def resolvers(self) -> Collection[IPAddress]:
        """See `Holder`."""
        own = (GATEWAY_IPV4, self._host.peers.own_address) if self._host.config.dns_domain is not None else ()
        return self._of_host.union(filter(None, own))

    def host_resolvers(self) -> Collection[IPAddress]:
        """See `Holder`."""
        return self._of_host

    def name_asked(self, pod: IPAddress, address: IPAddress) -> str | None:
        """See `Holder`."""
        return self._follower.built.reader.name_asked(pod, address) if self._follower.built else None

    async def in_force(self) -> None:
        """See `Holder`."""
        if self._is_started and self._domains.pods():
            self._review()
            await self._follower.get().in_force()

    async def run(self) -> None:
        await supervision.supervise(self._follow, self._watch_files)

    async def ready(self) -> None:
        self._is_started = True
        self._review()
        with suppress(UserError):  # the status says why
            await self.in_force()

    async def problems(self) -> Iterable[Problem]:
        return self._follower.built.problems() if self._follower.built else ()

    async def _follow(self) -> None:
        await (await self._follower.wait()).run()

    async def _watch_files(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S if self._domains.pods() else IDLE_INTERVAL_S):
                    await self._held_changed.wait()
            self._held_changed.clear()
            self._review()

    def _review_resolvers(self) -> None:
        if self.resolvers() != self._resolvers:
            self._review()

    def _review(self) -> None:
        # Also for each new pod: its runtime has just read the files.
        self._of_host = _resolvers_of_host()
        before, self._resolvers = self._resolvers, self.resolvers()
        pods = [pod.address for pod in self._host.directory.pods().values()]
        if self._is_started and (pods or self._follower.built):
            resolvers = frozenset((*self._resolvers, *map(ip_address, self._policy.sources.resolvers)))
            self._follower.get().follow(pods, mesh=self._policy.endpoints.networks(), resolvers=resolvers)
        if self._resolvers != before:
            self._domains.resolvers_changed.notify()


def _resolvers_of_host() -> frozenset[IPAddress]:
    """Those that pods can reach."""
    servers = (server for path in RESOLVER_FILES for server in resolv_conf.read(path).servers)
    return frozenset(
        server
        for server in servers
        if not (server.is_loopback or server.is_unspecified or (server.version == 6 and server.is_link_local))
    )
