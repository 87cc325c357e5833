"""Keeps the kernel's rules as the network policies and the directory say.

The directory tells who has which labels. A pod whose labels are still unknown is closed if a policy could select it.
Without policies, there is no table in the kernel and no work.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from pathlib import Path
from typing import Any, Final

import msgspec

from gossip import Lineage, PeerName
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.control.address_pool import AddressPool
from weavemesh.directory.index import Owners
from weavemesh.directory.model import Entry, Labels
from weavemesh.directory.service import Directory
from weavemesh.linux.nft_table_guard import NftTableGuard
from weavemesh.peers.ipv6 import embedded_network
from weavemesh.policy.compiler import MARK_MASK
from weavemesh.policy.judge import End
from weavemesh.policy.model import Direction, Policies
from weavemesh.policy.peer_labels import PeerLabels
from weavemesh.policy.rules import NAME, PolicyRules
from weavemesh.policy.sources import KUBERNETES, Outcome, PolicySources, Source

LABELS_S: Final = 1.0
"""How long a new pod waits for its labels. After that, it starts closed."""
CLOSED_S: Final = 10.0
"""A pod that is closed for longer is a problem. Labels usually arrive within a second."""
NAMED_MAX: Final = 3
"""As many closed pods are named."""
APPLY_S: Final = 5.0
"""How long a caller waits for the kernel, which needs milliseconds."""
PAUSE_S: Final = 0.02
"""Between two changes of the rules that no caller waits for."""
NOISY_BLOCKS_MAX: Final = 32
"""Each denied packet is compared with each of them. The largest ones are chosen."""
OUTSIDE: Final = ("outside",)
"""In place of a lineage, for addresses that no host owns."""
_IPVS: Final = Path("/sys/class/net/kube-ipvs0")
"""The interface of kube-proxy in IPVS mode."""
_IPVS_PROBLEM: Final = (
    "kube-proxy runs in IPVS mode, in which connections to Services bypass network policies; "
    "set its mode to nftables or iptables"
)


class NotEnforced(Exception):
    """The kernel does not have the rules for a new pod. The text has the reason and the remedy."""


def table_guard() -> NftTableGuard:
    """What keeps the table of `PolicyRules` in the kernel."""
    return NftTableGuard(NAME, mark_mask=MARK_MASK)


class Enforcer:
    """Enforces the policies of all sources on this host."""

    def __init__(
        self,
        directory: Directory,
        pool: AddressPool,
        sources: PolicySources,
        *,
        rules: PolicyRules,
        guard: NftTableGuard,
    ) -> None:
        self._directory, self._pool, self.sources = directory, pool, sources
        self._rules, self._guard = rules, guard
        self.is_enforced = rules.is_enforced
        """False if denied packets are only logged."""
        self._compiled: Policies | None = None
        """Those that the rules follow now."""
        self._labels = PeerLabels(directory, sources.peers, rules, wake=self._wake)
        self._owners = Owners({})
        self._noisy: tuple[IPv4Network, ...] = ()
        self._closed_since: dict[IPv4Address, float] = {}
        """The pods of this host that are closed because labels are unknown."""
        self.cluster_failures: tuple[str, ...] = ()
        """Why changes in Kubernetes do not arrive, as sentences with the remedy."""
        self._updating = asyncio.Lock()
        self._is_due = asyncio.Event()
        """Set if `_follow` has work."""
        self._is_due.set()
        self._is_outdated = True
        """The declared table may not be what the policies and the pods of this host require."""
        self._has_news = asyncio.Event()
        directory.watch_each(self._on_host_changed)
        sources.watch(self._wake)

    # Queries

    @property
    def policies(self) -> Policies:
        """All policies that count on this host."""
        return self.sources.policies

    @property
    def failures(self) -> tuple[str, ...]:
        """Current problems, as sentences with the remedy."""
        found = (
            *map(str, self._guard.problems),
            *self.sources.failures,
            *self.cluster_failures,
            *self._closed_failures(),
        )
        return (*found, _IPVS_PROBLEM) if self.policies.policies and _IPVS.exists() else found

    def _closed_failures(self) -> tuple[str, ...]:
        now = time.monotonic()
        overdue = {address for address, since in self._closed_since.items() if now - since >= CLOSED_S}
        titles = sorted(pod.title for pod in self._directory.pods().values() if pod.address in overdue)
        if not titles or not self.is_enforced:
            return ()
        more = f" and {len(titles) - NAMED_MAX} more" if len(titles) > NAMED_MAX else ""
        remedy = (
            "check that this node reaches the API server, and that `kubectl get pods -A` lists these pods"
            if self.sources.is_node
            else "restart these containers, or attach them again with their labels"
        )
        pods = ", ".join(titles[:NAMED_MAX]) + more
        return (f"the labels of {pods} are unknown, so network policies deny their connections; {remedy}",)

    def selected(self) -> int:
        """The number of this host's pods that a policy selects."""
        return sum(bool(self.policies.selecting(pod)) for pod in self._directory.pods().values())

    async def denied(self) -> Mapping[Direction, int]:
        """The packets that were denied since all rules were last replaced."""
        return {"ingress": await self._guard.counted("denied-in"), "egress": await self._guard.counted("denied-out")}

    def end(self, address: IPAddress) -> End:
        """An end of a connection, for `judge`."""
        found = self._directory.user(address)
        is_mesh = any(address in network for network in self._networks())
        return End(address, None if found is None else found[1], is_mesh)

    def senders(self) -> Callable[[IPAddress], Lineage]:
        """Tells with whom an address counts in limits: the lineage of its present owner, or OUTSIDE. For any thread."""
        peers, networks = self.sources.peers, self._networks()
        if self._owners.ranges is not peers.ranges:
            self._owners = Owners(peers.ranges)
        owners = self._owners

        def lineage(address: IPAddress) -> Lineage:
            is_mesh = any(address in network for network in networks)
            owner = owners.of(IPv4Address(address.packed[-4:])) if is_mesh else None
            return OUTSIDE if owner is None else peers.lineages.of(owner)

        return lineage

    def set_noisy(self, senders: Iterable[str]) -> None:
        """Set the hosts whose denied packets have a limit of their own for the log."""
        owned = (block for name in senders for block in self.sources.peers.owned(PeerName(name)))
        blocks = tuple(sorted(collapse_addresses(owned), key=lambda block: block.prefixlen)[:NOISY_BLOCKS_MAX])
        if blocks != self._noisy:
            self._noisy = blocks
            self._wake()

    # Changes of policies. They are in force and on disk when the method returns. UserError.

    async def set_cluster_policies(self, objects: tuple[msgspec.Raw, ...], namespaces: Mapping[str, Labels]) -> None:
        """Set all policies of the API server, each as JSON."""
        await self.sources.set_cluster(Source(objects, namespaces))
        await self._changed()

    async def apply(self, documents: Iterable[Mapping[str, Any]]) -> dict[str, Outcome]:
        """See PolicySources."""
        outcomes = self.sources.apply(documents)
        await self._changed()
        return outcomes

    async def delete(self, names: Iterable[str]) -> None:
        """See PolicySources."""
        self.sources.delete(names)
        await self._changed()

    async def _changed(self) -> None:
        await asyncio.gather(self.sources.save(), self._in_force())

    # Rules

    async def in_force_for(self, ident: str) -> None:
        """Return when the kernel has the rules for the pod with this ident.

        NotEnforced if the kernel does not take them and a policy selects the pod.
        """
        if not self.policies.policies:
            return
        if self.sources.is_node:
            with suppress(TimeoutError):
                async with asyncio.timeout(LABELS_S):
                    while (entry := self._directory.own(ident)) and self._is_closed(entry):
                        await self._has_news.wait()
        try:
            await self._in_force()
        except UserError as error:
            entry = self._directory.own(ident)
            if self.is_enforced and entry and (self.policies.selecting(entry) or self._is_closed(entry)):
                raise NotEnforced(str(error)) from error

    async def settled(self) -> None:
        """Return when the policies are in force, or the reason why not is in `failures`."""
        if self.policies.policies:
            with supervision.contained("network policies"), suppress(UserError):
                await self._in_force()

    async def run(self) -> None:
        """Follow the directory until cancelled. The rules then stay in the kernel."""
        await supervision.supervise(self._guard.run, self.sources.run, self._follow)

    async def _follow(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            try:
                await self._labels.follow(self._updating)
                self._is_outdated = True
                await asyncio.shield(self._update())
            except Exception:
                self._is_due.set()
                raise
            # Otherwise changes would pile up, and a new pod would never find the last table applied.
            with suppress(TimeoutError):
                async with asyncio.timeout(APPLY_S):
                    await self._guard.wait_applied()
            await asyncio.sleep(PAUSE_S)

    async def _in_force(self) -> None:
        """Return when the kernel has the rules as they should be now. UserError if it does not take them."""
        await asyncio.shield(self._update())
        try:
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_applied()
        except TimeoutError:
            reason = "; ".join(map(str, self._guard.problems)) or "the kernel does not answer"
            raise UserError(f"network policies are not in force: {reason}", remedy="see `weavemesh status`") from None

    async def _update(self) -> None:
        """Declare the rules as they should be now. Must not be cancelled: the thread would go on."""
        async with self._updating:
            if not self._is_outdated:
                return
            self._is_outdated = False
            try:
                await self._compile()
            except Exception:
                # The rules are not as they should be, so no new pod may rely on them.
                self._wake()
                raise

    async def _compile(self) -> None:
        if self.sources.is_node and KUBERNETES not in self.sources.by_source:
            return  # the policies of the cluster are not known yet: keep the rules of an earlier agent
        policies, is_new = self.policies, self.policies is not self._compiled
        if policies.policies:
            self._rules.set_mesh(self._networks())
        if is_new and await asyncio.to_thread(self._rules.set_policies, policies):
            self._labels.restart()
        await self._labels.complete()
        own = {pod.address: None if policies.undecided(pod) else pod for pod in self._directory.pods().values()}
        closed = (address for address, entry in own.items() if entry is None)
        self._closed_since = {address: self._closed_since.get(address, time.monotonic()) for address in closed}
        if policies.policies:
            self._rules.set_own(own)
            self._rules.set_noisy(self._noisy)
        self._guard.declare(await asyncio.to_thread(self._rules.table) if is_new else self._rules.table())
        self._compiled = policies

    def _networks(self) -> tuple[IPNetwork, ...]:
        universe, ula = self._pool.allocator.universe, self._pool.ula
        return (universe,) if ula is None else (universe, embedded_network(ula, universe))

    def _is_closed(self, entry: Entry) -> bool:
        """Whether the labels of a pod or its namespace are unknown, and a policy could select it."""
        return bool(self.policies.undecided(entry))

    def _on_host_changed(self, peer: PeerName) -> None:
        self._labels.changed(peer)
        if peer == self.sources.peers.own_name:
            self._wake()

    def _wake(self) -> None:
        self._is_outdated = True
        self._is_due.set()
        self._has_news.set()
        self._has_news = asyncio.Event()
