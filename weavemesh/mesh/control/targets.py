"""Manages the targets that this host dials, from its options and from `weavemesh connect` and `weavemesh forget`.

A target name may resolve to several hosts, as with round-robin DNS, an autoscaling group or a headless Service.
Dialling the name would reach only the first address that responds, which may belong to this host. This module therefore
resolves the name and gives all its addresses to the gossip core. Until a ring exists, the addresses also determine how
many hosts create the mesh (see `initial_peers`).
"""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

from gossip import ConnectTargets, ForgetTargets, Target, TargetPhase, TargetResolved
from ipam_crdt import ElectorateChanged, Owner
from weavemesh.base import supervision
from weavemesh.base.autosave import Autosave, warnings
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import CONTROL_PORT, join_address, split_address
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress
from weavemesh.config.agent_config import INITIAL_PEERS_MAX, TARGETS_MAX, AgentConfig, parse_target
from weavemesh.config.last_start import save_targets
from weavemesh.mesh.control import initial_peers, requests
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.outside_resolvers import OutsideResolvers
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable

INTERVAL_S: Final = 30.0
SEARCH_INTERVAL_S: Final = 3.0
"""Interval between DNS lookups of the targets while this host has no ring or reaches no other host."""
ADDRESSES_MAX: Final = 8
"""Maximum number of a target's addresses to dial once this host is in a mesh. It need not dial all of them, because
gossip tells it about the remaining hosts.
"""


class Targets(Service):
    """The service that manages the targets. It resolves their names periodically and whenever they change."""

    def __init__(
        self,
        config: AgentConfig,
        mesh: MeshService,
        peers: PeerTable,
        pool: AddressPool,
        membership: Membership,
        host_addresses: Callable[[], Awaitable[Collection[IPAddress]]],
    ) -> None:
        self._config, self._mesh, self._pool, self._host_addresses = config, mesh, pool, host_addresses
        self._membership = membership
        self._targets: tuple[Target, ...] = ()
        self._electorate_addresses: initial_peers.Resolved = {}
        self._resolved: initial_peers.Resolved = {}
        self._outside = OutsideResolvers(config.state_dir, peers.routes)
        self._changed = asyncio.Event()
        self._added: set[Target] = set()
        """The targets that `weavemesh connect` has added in this run."""
        self._file = Autosave(
            lambda: " ".join(sorted(view.target for view in mesh.core.targets())).encode(),
            lambda content: save_targets(config.state_dir, content.decode().split()),
        )
        peers.watch(self._refresh_targets)

    def answers(self) -> Answers:
        return {requests.CONNECT: self.connect, requests.FORGET: self.forget}

    async def problems(self) -> tuple[Problem, ...]:
        # On a Kubernetes node it does not matter if the targets cannot be saved, because the agent gets its targets
        # from the API server at startup.
        return self._file.unstored("the hosts to connect to") if self._config.node is None else ()

    async def connect(self, request: requests.ConnectRequest) -> Changed:
        """Add or replace targets, and dial them immediately regardless of any backoff.

        Raises UserError if a target is invalid or there would be too many targets.
        """
        targets = self._parse(request.targets)
        kept = () if request.replace else (view.target for view in self._mesh.core.targets())
        # Limit the number of targets now. If too many were saved, the agent would reject them at its next startup.
        if (count := len({*targets, *kept})) > TARGETS_MAX:
            raise UserError(
                f"{count} hosts exceed the limit of {TARGETS_MAX}",
                remedy="name a few with `weavemesh connect --replace`; the others are found automatically",
            )
        self._added.update(targets)
        added, forgotten = await self._change_targets(ConnectTargets(targets, request.replace))
        return Changed(
            sentences=(
                *(f"connecting to {target}" for target in added),
                *(f"{target} is forgotten" for target in forgotten),
                *warnings(await self.problems()),
            )
        )

    async def forget(self, request: requests.ForgetRequest) -> Changed:
        """Stop dialling the given targets. This takes effect even if the change cannot be saved."""
        given, current = self._parse(request.targets), {view.target for view in self._mesh.core.targets()}
        names = (name for name in request.hosts if self._parse((name,))[0] not in current)
        unwanted = {*given, *self._leading_to({peer for name in names for peer in self._called(name)})}
        stale: set[Target] = set()
        if request.removed is not None:
            removed = {*self._pool.allocator.gone(), *self._called(request.removed)}
            stale = self._leading_to(removed.difference(self._mesh.core.reachable()))
            # A DNS name may later lead to a replacement. Without discovery, only a target finds a host that returns.
            unwanted |= {target for target in stale if self._config.discovery and target in self._addresses(target)}
        _, forgotten = await self._change_targets(ForgetTargets(tuple(unwanted)))
        sentences = [f"{target} is forgotten" for target in forgotten]
        kept = map(shlex.quote, sorted(stale - unwanted))
        sentences += (f"this host still dials {target}; `weavemesh forget {target}` stops that" for target in kept)
        return Changed(sentences=(*sentences, *warnings(await self.problems())))

    async def forget_vanished(self) -> None:
        """Drop the addresses of ephemeral hosts that were removed, as `weavemesh rmpeer` does for permanent ones.

        A host that has joined through an ephemeral one would otherwise report that target as unreachable for ever.
        """
        allocator, reachable = self._pool.allocator, self._mesh.core.reachable()
        views = self._mesh.core.targets()
        self._added &= {view.target for view in views if not view.peers}
        failing = {view.target for view in views if view.phase in (TargetPhase.WAITING, TargetPhase.DIALLING)}
        # An operator who has just added an address may expect another host there.
        failing -= self._added
        # A host that reaches no permanent one may itself be cut off, and needs all its targets.
        is_in_mesh = any(allocator.owned(peer) and not allocator.is_ephemeral(peer) for peer in map(Owner, reachable))
        if not failing or not is_in_mesh or not self._config.discovery:
            return
        departed = set(self._mesh.core.names()) - self._membership.current_peers()
        stale = failing & self._leading_to({peer for peer in departed if allocator.is_ephemeral(Owner(peer))})
        # A DNS name may later lead to a replacement.
        if unwanted := [target for target in stale if target in self._addresses(target)]:
            await self._change_targets(ForgetTargets(tuple(unwanted)))

    def _called(self, name: str) -> list[str]:
        names = {peer: nickname.lower() for peer, nickname in self._membership.nicknames().items()}
        named = [peer for peer, nickname in names.items() if name.lower() in (nickname, nickname.partition(".")[0])]
        return [name] if name in names else named

    def _leading_to(self, peers: Collection[str]) -> set[Target]:
        """Return the targets that lead only to these peers. Published endpoints count until a target has answered."""
        owners = defaultdict[str, list[str]](list)
        for peer in self._mesh.core.peers() if peers else ():
            for endpoint in summary.public_endpoints() if (summary := summary_of(peer)) else ():
                owners[endpoint.text()].append(peer.name)
        hosts = {
            view.target: view.peers or [peer for address in self._addresses(view.target) for peer in owners[address]]
            for view in self._mesh.core.targets()
        }
        return {target for target, found in hosts.items() if found and all(peer in peers for peer in found)}

    def _addresses(self, target: str) -> list[str]:
        return _with_port_of(target, self._resolved.get(target, ()))

    async def _change_targets(self, event: ConnectTargets | ForgetTargets) -> tuple[list[Target], list[Target]]:
        """Change the targets and save them for the next run. Return the added targets and the removed targets."""
        before = {view.target for view in self._mesh.core.targets()}
        self._mesh.feed(event)
        after = {view.target for view in self._mesh.core.targets()}
        if after != before:
            self._file.changed()
        await self._file.save_now()
        return sorted(after - before), sorted(before - after)

    def _parse(self, texts: tuple[str, ...]) -> tuple[Target, ...]:
        return tuple(Target(parse_target(text, default_port=self._config.port)) for text in texts)

    async def ready(self) -> None:
        self._mesh.feed(ConnectTargets(tuple(map(Target, self._config.targets)), replace=True))

    async def run(self) -> None:
        await asyncio.to_thread(self._outside.load)
        await supervision.supervise(self._resolve_periodically, self._file.run, self._outside.autosave.run)

    async def _resolve_periodically(self) -> None:
        """Resolve the targets repeatedly until cancelled. A name that fails to resolve keeps its last addresses."""
        while True:
            self._refresh_targets()
            self._changed.clear()
            started_at = asyncio.get_running_loop().time()
            resolved = self._resolved = await initial_peers.resolve_all(self._targets)
            # Reading this host's addresses can fail if they change during the read. The next iteration retries.
            with suppress(OSError):
                await self._update_electorate(resolved)
                await self._redial_self_targets(resolved)
            for target, addresses in resolved.items():
                if addresses:
                    self._mesh.feed(TargetResolved(Target(target), self._to_dial(target, addresses)))
            for target, addresses in (await self._outside.stand_in(resolved)).items():
                chosen = _with_port_of(target, sorted(addresses, key=str)[:ADDRESSES_MAX])
                self._mesh.feed(TargetResolved(Target(target), tuple(map(Target, chosen))))
            await self.forget_vanished()
            # The wait for a slow lookup is part of the interval, so its result is seen as soon as a dial sees it.
            with suppress(TimeoutError):
                async with asyncio.timeout_at(started_at + (SEARCH_INTERVAL_S if self._is_searching() else INTERVAL_S)):
                    await self._changed.wait()

    def _refresh_targets(self) -> None:
        before, self._targets = self._targets, tuple(view.target for view in self._mesh.core.targets())
        if before != self._targets:
            self._changed.set()

    def _is_searching(self) -> bool:
        return not (self._pool.allocator.ready and self._mesh.core.reachable())

    async def _update_electorate(self, resolved: initial_peers.Resolved) -> None:
        """If the targets' DNS addresses have changed, recount how many hosts take part in creating the mesh.

        Hosts that start while DNS records are still being added arrive at different counts at first. Without a recount,
        they would wait for each other forever.
        """
        given = {target: resolved.get(target, frozenset()) for target in self._config.targets}
        if self._pool.allocator.ready or given == self._electorate_addresses or not all(given.values()):
            return
        electorate = initial_peers.electorate(self._config, given, await self._host_addresses())
        self._electorate_addresses = given
        if electorate is not None and not self._pool.allocator.ready:
            self._pool.feed(ElectorateChanged(electorate))

    async def _redial_self_targets(self, resolved: initial_peers.Resolved) -> None:
        """Redial targets at which this host reached itself, as DNS or a load balancer may now pick another host."""
        if self._is_searching() and self._self_targets():
            own = await self._host_addresses()
            redial = [
                target
                for target in self._self_targets()
                if initial_peers.foreign_addresses(resolved.get(target, ()), own)
            ]
            self._mesh.feed(ConnectTargets(tuple(redial), replace=False))

    def _self_targets(self) -> list[Target]:
        return [view.target for view in self._mesh.core.targets() if view.phase is TargetPhase.OURSELVES]

    def _to_dial(self, target: str, addresses: Collection[IPAddress]) -> tuple[Target, ...]:
        if initial_peers.host_count(addresses) == 1:
            return ()
        # Sort the addresses by hash, which Python randomises per process, so that each host dials a different but
        # stable subset of them.
        chosen = sorted(map(Target, self._addresses(target)), key=hash)
        return tuple(chosen[: 2 * INITIAL_PEERS_MAX if self._is_searching() else ADDRESSES_MAX])


def _with_port_of(target: str, addresses: Collection[IPAddress]) -> list[str]:
    port = split_address(target)[1] or CONTROL_PORT
    return [join_address(str(address), port) for address in addresses]
