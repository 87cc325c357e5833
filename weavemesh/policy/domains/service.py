"""Tracks the DNS lookups of local pods, and allows the addresses of the domains that network policies name.

This module knows nothing about policies. The enforcer passes it the domain patterns, and the pods whose DNS responses
must be held until the addresses in them are in the kernel's sets.
"""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Final

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import and_more
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress
from weavemesh.linux import resolv_conf
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy.domains.follower import Follower
from weavemesh.policy.domains.former_resolvers import FormerResolvers
from weavemesh.policy.domains.reader import Reader
from weavemesh.policy.domains.reuse import AddressReuse
from weavemesh.policy.domains.sets import DomainSets

CHECK_INTERVAL_S: Final = 2.0
"""How often the host's resolv.conf files are reread while any local pod has policies that allow domain names."""
IDLE_INTERVAL_S: Final = 60.0


class DomainService(Service):
    """Learns the IP addresses of domain names from the DNS responses to local pods.

    The service is ready once it intercepts the responses to all pods whose policies allow domain names. It leaves the
    kernel untouched until the first pod exists.
    """

    def __init__(
        self,
        directory: Directory,
        peers: PeerTable,
        pool: AddressPool,
        *,
        kernel: HostKernel,
        folder: Path,
        tunnel: str,
        policy_table: str,
        mesh_dns: IPv4Address | None,
    ) -> None:
        """Create the service. `mesh_dns` is where pods reach the mesh's DNS server, or None if it is disabled."""
        self._directory, self._peers, self._pool, self._mesh_dns = directory, peers, pool, mesh_dns
        self.sets = DomainSets(folder, table=policy_table)
        self._reuse = AddressReuse(directory, pool, self.sets)
        self._reader = Reader(self.sets, on_dropped=self._on_dropped)
        self._follower = Follower(self._reader, kernel=kernel, tunnel=tunnel)
        self.allow = self._reader.allow
        self._former = FormerResolvers(folder)
        self._is_open = False
        self.outdated: list[tuple[Entry, frozenset[IPAddress]]] = []
        """Pairs of a pod and the DNS resolvers that it started with, but that the host no longer uses.

        Only pods whose policies allow domain names are listed.
        """
        self.host_resolvers = resolv_conf.host_resolvers()
        """The host's resolvers that pods can reach."""
        self.resolvers = self._current_resolvers()
        """The DNS servers whose responses may add IP addresses to the firewall.

        These are the host's resolvers, its former resolvers that running pods still use, and the mesh's DNS server.
        """
        self.resolvers_changed = Notifier[()]("a change of the resolvers")
        self._cluster_resolvers: frozenset[IPAddress] = frozenset()
        self._held: frozenset[IPAddress] = frozenset()
        self._held_changed = asyncio.Event()
        self._is_started = False
        directory.own_changed.watch(self._refresh)
        peers.watch(self._on_peers_changed)

    def follow(
        self,
        patterns: frozenset[str],
        *,
        held: frozenset[IPAddress],
        cluster_resolvers: Iterable[str],
        applied_sets: Collection[str] | None,
    ) -> None:
        """Set the domain patterns and pods to track. Call this before the policy table gets sets for the patterns.

        `held` contains the IPv4 and IPv6 addresses of the pods whose responses must be held. `cluster_resolvers` are
        the DNS servers of the Kubernetes cluster. `applied_sets` names the sets in the kernel, if known.
        """
        display_names = {pod.address: pod.display_name for pod in self._directory.pods().values()}
        self.sets.follow(patterns, display_names, applied_sets=applied_sets)
        resolvers = frozenset(map(ip_address, cluster_resolvers))
        if (held, resolvers) != (self._held, self._cluster_resolvers):
            self._held, self._cluster_resolvers = held, resolvers
            self._held_changed.set()
            self._refresh()

    def name_asked(self, pod: IPAddress, address: IPAddress) -> str | None:
        """Return the domain name that the pod most recently resolved to `address`, if any. Thread-safe.

        This includes domain names that appear in no policy.
        """
        return self._reader.name_asked(pod, address)

    async def wait_applied(self) -> None:
        """Wait until the agent intercepts the DNS responses to all pods whose policies allow domain names.

        Raises UserError if the responses cannot be intercepted.
        """
        if self._is_started and self._held:
            self._refresh()
            await self._follower.wait_applied()

    async def open(self) -> None:
        await self.sets.load()
        await asyncio.to_thread(self._former.load, self._directory.pods())
        self._is_open = True

    async def run(self) -> None:
        await supervision.supervise(self.sets.run, self._follower.run, self._watch_files, self._former.autosave.run)

    async def ready(self) -> None:
        self._is_started = True
        self._refresh()
        # Do not fail the agent's startup if DNS responses cannot be intercepted. The status reports the problem.
        with suppress(UserError):
            await self.wait_applied()

    async def close(self) -> None:
        await self._former.autosave.save_now()

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if not self.outdated:
            return ()
        pod, former = self.outdated[0]
        more = and_more(len(self.outdated) - 1)
        servers = ", ".join(sorted(map(str, former)))
        return [
            (
                "Resolvers",
                f"the host no longer uses {servers}; still trusted until you restart {pod.display_name}{more}",
            )
        ]

    async def problems(self) -> Iterable[Problem]:
        return (*self.sets.problems(), *self._follower.problems())

    async def _watch_files(self) -> None:
        while True:
            await self._directory.own_changed.wait_until(self._directory.pods)
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S if self._held else IDLE_INTERVAL_S):
                    await self._held_changed.wait()
            self._held_changed.clear()
            self._refresh()

    def _current_resolvers(self) -> frozenset[IPAddress]:
        return self.host_resolvers.union(self._own_server(), *(former for _, former in self.outdated))

    def _own_server(self) -> set[IPAddress]:
        return {*filter(None, (self._mesh_dns, self._peers.own_address))} if self._mesh_dns else set()

    def _on_dropped(self, pod: IPAddress) -> None:
        self._peers.excess.note_local(self.sets.display_name(pod.packed), "DNS responses under domain policies")

    def _on_peers_changed(self) -> None:
        if self._current_resolvers() != self.resolvers:
            self._refresh()

    def _refresh(self) -> None:
        # The host's resolv.conf is also reread whenever a pod is added. The container runtime has just copied that file
        # into the pod, so the agent must trust the resolvers that it lists now.
        self.host_resolvers = resolv_conf.host_resolvers()
        if self._is_open:
            pods = self._directory.pods()
            self._former.update(self.host_resolvers, pods)
            held = ((pod, self._former.of(ident)) for ident, pod in pods.items() if pod.address in self._held)
            self.outdated = [(pod, former) for pod, former in held if former]
        before, self.resolvers = self.resolvers, self._current_resolvers()
        if self._is_started:
            self._follower.follow(
                [pod.address for pod in self._directory.pods().values()],
                bridged={address: pod.address for address, pod in self._directory.bridged().items()},
                held=self._held,
                mesh=self._pool.networks(),
                resolvers=(self.resolvers | self._cluster_resolvers) - self._own_server(),
            )
        if self.resolvers != before:
            self.resolvers_changed.notify()
