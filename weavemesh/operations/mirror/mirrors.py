"""Maintains this host's traffic mirrors, each of which copies one pod's packets to a collector.

The kernel copies the packets, even while no agent is running. A mirror refers to its pod and its collector by name, so
either may restart with a different address. The mirror is removed if either has been missing for GONE_S seconds.
"""

import asyncio
import socket
from collections.abc import Iterable, Iterator
from functools import partial
from ipaddress import IPv4Address
from logging import INFO
from typing import Final

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.debounce import Debounce
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration
from weavemesh.base.grace import Finding, lasting
from weavemesh.base.logs import log
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.service import Directory
from weavemesh.operations.mirror import codes, devices, rules, saved
from weavemesh.operations.mirror.devices import VXLAN_PORT
from weavemesh.operations.mirror.rules import Copying
from weavemesh.operations.mirror.saved import Mirror

GONE_S: Final = 600.0
"""Time after which a mirror is removed if its pod or collector is missing. It is long enough for a host to reboot."""
CHECK_INTERVAL_S: Final = 10.0
"""Interval at which the interfaces and nftables rules for traffic mirroring are reapplied while any pod is mirrored."""
CHANGE_INTERVAL_S: Final = 0.1
"""Minimum interval between updates of the traffic mirroring rules when pods change on this host, or on a host that
receives mirrored packets.
"""
MESH_INTERVAL_S: Final = 2.0
"""Minimum interval between updates of the traffic mirroring rules in response to changes anywhere in the mesh. Any host
can cause such changes often.
"""
START_S: Final = 5.0
"""How long a newly started agent waits to learn the addresses of the pods that receive mirrored packets. Until then, it
leaves the existing mirroring rules in the kernel.
"""
APPLY_S: Final = 5.0


class Mirrors:
    """Applies the configured mirrors to the kernel, and stores every change to them."""

    def __init__(self, *, kernel: HostKernel, directory: Directory, pool: AddressPool, folder: StateDirectory) -> None:
        self._directory, self._pool = directory, pool
        self._mirrors = {mirror.pod: mirror for mirror in saved.read(folder)}
        self._grace_ends_at = asyncio.get_running_loop().time() + (START_S if self._mirrors else 0)
        """The event loop time until which a newly started agent keeps the existing mirroring rules, even if it has not
        yet heard of the pods that they involve.
        """
        self._gone_since: dict[str, float] = {}
        """For each mirrored pod, the time at which the pod or its collector was first found missing."""
        self._guard = NftTableGuard(claims.MIRROR, kernel=kernel)
        self._file = Autosave(lambda: saved.encode(self), partial(saved.write, folder))
        self._file.mark_loaded()
        self._changing = asyncio.Lock()
        """Held while a request to mirror a pod's traffic is being saved, so that no packets are copied before it is on
        disk.
        """
        self.has_egress: bool | None = None
        """True if the kernel can also mirror packets sent to a pod, not only those from it. None until detected."""
        self._reconciler = Reconciler(self._reconcile, interval_s=CHANGE_INTERVAL_S)
        # Reconcile once at startup, to resume the traffic mirroring of the previous agent or remove its leftover
        # interfaces.
        self._reconciler.wake()
        directory.users_changed.watch(lambda peer, _: self._on_host_changed(peer))
        directory.extras_changed.watch(self._on_host_changed)
        # Neither fires when a host that receives mirrored packets becomes reachable or unreachable, so
        # watch all changes to the directory too.
        directory.changed.watch(Debounce(self._on_mesh_changed, interval_s=MESH_INTERVAL_S).trigger)

    def __iter__(self) -> Iterator[Mirror]:
        return iter(tuple(self._mirrors.values()))

    def problems(self) -> Iterator[Finding]:
        """Yield the problems with mirroring packets, and any failure to save the mirroring configuration to disk."""
        yield from self._kernel_problems()
        yield from self._unstored()
        now = asyncio.get_running_loop().time()
        for mirror in self:
            gone_s = now - self._gone_since.get(mirror.pod, now)
            if missing := self._missing(mirror):
                problem = codes.MIRROR_INTERRUPTED(
                    f"{mirror.pod} is not being mirrored to {mirror.collector}, because {missing} is gone",
                    remedy=f"start it, or the mirror ends in {duration(GONE_S - gone_s)}",
                    subject=mirror.pod,
                )
                yield lasting(problem, code=codes.MIRROR_INTERRUPTED, duration_s=gone_s)

    def _unstored(self) -> tuple[Problem, ...]:
        return self._file.unstored("the mirrors")

    def _kernel_problems(self) -> Iterator[Problem]:
        yield from self._reconciler.problems
        if self._mirrors:
            yield from self._guard.problems

    def collector(self, mirror: Mirror) -> IPv4Address | None:
        """Return the current address of the mirror's collector, or None if the collector is not running."""
        entries = self._directory.users(mirror.host)
        return next((entry.address for entry in entries if entry.display_name == mirror.collector), None)

    async def add(self, mirror: Mirror) -> None:
        """Add a mirror, replacing any existing mirror of the same pod, and wait until it is stored and applied.

        Raises UserError, after rolling back the change, if it cannot be stored or applied.
        """
        async with self._changing:
            undo = partial(self._set, mirror.pod, self._mirrors.get(mirror.pod))
            self._set(mirror.pod, mirror)
            await self._file.save_or_undo(undo)
        await self._reconcile_now()
        if problem := next(self._kernel_problems(), None):
            undo()
            await asyncio.gather(self._file.save_now(), self._reconcile_now())
            raise UserError(problem.sentence, remedy=f"{problem.remedy}; nothing was changed")

    async def remove(self, pod: str) -> tuple[Problem, ...]:
        """Remove a pod's mirror, and return a problem if the change cannot be stored.

        Raises UserError if the pod has no mirror.
        """
        async with self._changing:
            if pod not in self._mirrors:
                raise UserError(
                    f"{pod!r} is not being mirrored on this host",
                    remedy="`weavemesh --on all mirror` lists all mirrors",
                )
            self._set(pod, None)
        await asyncio.gather(self._file.save_now(), self._reconcile_now())
        return self._unstored()

    async def run(self) -> None:
        """Maintain the interfaces and rules until cancelled. The kernel keeps mirroring afterwards."""
        try:
            await supervision.supervise(self._guard.run, self._reconciler.run, self._file.run)
        finally:
            await self._file.save_now()

    def _set(self, pod: str, mirror: Mirror | None) -> None:
        """Set a pod's mirror, or remove it if `mirror` is None."""
        if mirror is None:
            self._mirrors.pop(pod, None)
        else:
            self._mirrors[pod] = mirror
        self._file.changed()

    def _on_host_changed(self, peer: PeerName) -> None:
        """Schedule an update of the traffic mirroring rules if `peer` is this host or a host that receives mirrored
        packets.
        """
        if any(peer in (mirror.host, self._directory.own_name) for mirror in self):
            self._reconciler.wake()

    def _on_mesh_changed(self) -> None:
        if self._mirrors:
            self._reconciler.wake()

    async def _reconcile_now(self) -> None:
        self._grace_ends_at = 0
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def _reconcile(self) -> Iterable[Problem]:
        now = asyncio.get_running_loop().time()
        async with self._changing:
            self._remove_expired(now)
        self._reconciler.resync_s = CHECK_INTERVAL_S if self._mirrors else None
        return () if self._gone_since and now < self._grace_ends_at else await self._apply()

    def _remove_expired(self, now: float) -> None:
        """Stop mirroring a pod's traffic if the pod, or the receiver of the copies, has been missing for too long."""
        self._gone_since = {
            mirror.pod: self._gone_since.get(mirror.pod, now) for mirror in self if self._missing(mirror)
        }
        for pod, since in self._gone_since.items():
            if now - since >= GONE_S:
                log(INFO, "mirror-ended", pods=pod, reason=f"the {WORKLOAD} or the collector is gone")
                self._set(pod, None)

    def _missing(self, mirror: Mirror) -> str | None:
        """Return the name of the mirrored pod or of the receiver of the copies, whichever is missing, or else None.

        A receiver whose host is unreachable is considered missing.
        """
        if all(entry.display_name != mirror.pod for entry in self._directory.pods().values()):
            return mirror.pod
        address = self.collector(mirror)
        return mirror.collector if address is None or self._directory.at(address) is None else None

    async def _apply(self) -> Iterable[Problem]:
        """Reconcile the interfaces and nftables rules, adding new ones before removing obsolete ones."""
        present = await asyncio.to_thread(devices.present)
        if not self._mirrors and not present:
            self._guard.declare(None)
            return ()
        lack = features.problem_without(features.DUP, features.FWD, effect="packets cannot be mirrored")
        if lack and self._mirrors:
            return (lack,)
        own = self._pool.address_of(HOST_IDENT)
        links = {entry.display_name: host_ifname(ident) for ident, entry in self._directory.pods().items()}
        wanted = [
            (mirror, links[mirror.pod], address)
            for mirror in self
            if mirror.pod in links and (address := self.collector(mirror)) is not None
        ]
        try:
            copying = [] if own is None else await asyncio.to_thread(_make, wanted, own)
            exits = {pod.exit for pod in copying}
            if self.has_egress is None:
                self.has_egress = await ruleset.has_egress()
            self._guard.declare(rules.table(copying, has_egress=self.has_egress) if copying else None)
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_applied()
            # Bring the VXLAN devices up only after the rules are installed. Without the rules, the devices would accept
            # incoming VXLAN packets from anyone.
            await asyncio.to_thread(devices.start, exits)
            await asyncio.to_thread(devices.remove, set(present) - {exit_.name for exit_ in exits})
        except TimeoutError:
            # `NftTableGuard` reports why the table could not be installed, and retries.
            pass
        except OSError as error:
            problem = codes.MIRROR_FAILED(
                f"packets cannot be copied: {error}",
                remedy=f"this needs the kernel module vxlan, and UDP port {VXLAN_PORT}, which no other process may use",
            )
            return (problem,)
        return ()


def _make(wanted: Iterable[tuple[Mirror, str, IPv4Address]], own: IPv4Address) -> list[Copying]:
    """Create the interfaces that send mirrored packets, and return the parameters of each mirrored pod's nftables
    rules.

    `wanted` contains (mirror, pod interface name, receiver's address) tuples, and `own` is this host's mesh address.
    Raises OSError if an interface cannot be created.
    """
    exits = {address: devices.make(address, own) for address in {address for _, _, address in wanted}}
    indexes = {name: index for index, name in socket.if_nameindex()}
    return [
        Copying(f"{mirror.pod} to {mirror.collector}", link, indexes[link], exits[address], mirror.port)
        for mirror, link, address in wanted
        if link in indexes
    ]
