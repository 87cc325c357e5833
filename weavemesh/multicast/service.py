"""Starts the parts of multicast when they are needed, and answers the requests about it.

A host with pods listens for joins. The rest starts with the first member in the mesh.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import TYPE_CHECKING, Final

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.on_demand import OnDemand
from weavemesh.base.problem import Problem
from weavemesh.base.request import Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress
from weavemesh.host import Host
from weavemesh.linux.nftables import rules as nft_rules
from weavemesh.linux.nftables import ruleset
from weavemesh.multicast import device, model, requests
from weavemesh.multicast.addresses import Group, version_of
from weavemesh.multicast.all_members import AllMembers, HostMembers
from weavemesh.multicast.own_members import OwnMembers
from weavemesh.multicast.own_pods import OwnPods
from weavemesh.pods.model import AttachmentSpec, WiredPod
from weavemesh.pods.service import PodService
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.model import Direction
from weavemesh.policy.service import PolicyService

if TYPE_CHECKING:
    from weavemesh.multicast.forwarder import Forwarder
    from weavemesh.multicast.losses import Losses

EXPLAINED_MAX: Final = 256
"""As many members of a group are judged to explain a denied packet."""


class MulticastService(Service):
    """It is also the `GroupRules` of the network policies."""

    def __init__(self, host: Host, *, pods: PodService, policy: PolicyService) -> None:
        self._host, self._directory, self._policy = host, host.directory, policy
        self._other_filters = pods.other_filters
        saved = b""
        with suppress(UserError):  # the pods tell their groups again
            saved = host.folder.read(model.ATTACHMENT) or b""
        self._pods = OwnPods(host, pods)
        self._own = OwnMembers(host, self._pods, saved)
        # Already in the first document, so that no other host stops sending.
        host.directory.attach(model.ATTACHMENT, model.encode(self._own.members))
        self._all = OnDemand(lambda: AllMembers(host))
        self._forwarder = OnDemand(self._build_forwarder)
        self._losses = OnDemand(self._build_losses)
        self._had_pods = False
        self._policy.groups = self
        host.directory.host_changed.watch(self._look_for_members)
        self._pods.changed.watch(self._on_pods_changed)
        self._own.changed.watch(self._on_own_members_changed)

    def _build_forwarder(self) -> "Forwarder":
        from weavemesh.multicast.forwarder import Forwarder  # not at the top: most meshes have no groups

        self._pods.has_groups.set()
        return Forwarder(
            self._host, self._all.get(), self._pods, policy=self._policy, other_filters=self._other_filters
        )

    def _build_losses(self) -> "Losses":
        from weavemesh.multicast.losses import Losses

        return Losses(self._host, self._forwarder.get())

    @property
    def _active(self) -> "Forwarder | None":
        forwarder = self._forwarder.built
        return forwarder if forwarder is not None and forwarder.is_active else None

    async def open(self) -> None:
        if await asyncio.to_thread(_has_traces):  # the rules of an earlier agent continue, or are removed
            self._forwarder.get()

    async def run(self) -> None:
        await supervision.supervise(self._pods.run, self._own.run, self._forward)

    async def _forward(self) -> None:
        await (await self._forwarder.wait()).run()

    def _look_for_members(self, peer: PeerName) -> None:
        if self._forwarder.built is None and self._pods.by_index and self._directory.attachment(peer, model.ATTACHMENT):
            self._forwarder.get()

    def _on_pods_changed(self) -> None:
        had_pods, self._had_pods = self._had_pods, bool(self._pods.by_index)
        for peer in () if had_pods else self._directory.hosts():
            self._look_for_members(peer)

    def _on_own_members_changed(self) -> None:
        self._all.get().own_changed()
        self._forwarder.get().wake()

    async def finish_pod(self, spec: AttachmentSpec, wired: WiredPod | None) -> None:
        """A program may join a group, or send to one, as soon as it starts."""
        self._pods.wake()
        if wired is not None:
            await self._pods.route_new(spec, wired)
        if self._forwarder.built or not self._had_pods:
            await self._pods.read()
            with suppress(UserError):  # the status says why
                await self.in_force()

    # For network policies

    async def in_force(self) -> None:
        """See `GroupRules`."""
        if self._forwarder.built is not None:
            await self._forwarder.built.in_force()

    async def denied(self, direction: Direction) -> int:
        """See `GroupRules`."""
        chain = "denied-in" if direction == "ingress" else "denied-out"
        return await self._active.copying.counted(chain) if self._active else 0

    def members(self, group: IPAddress) -> list[Endpoint]:
        """See `GroupRules`."""
        return [
            Endpoint(
                self._policy.endpoints.of_version(group.version, member.address),
                host.entries.get(member.address),
                is_mesh=True,
            )
            for host, member in islice(self._all.get().of_group(group.packed), EXPLAINED_MAX)
        ]

    # For people

    def answers(self) -> Answers:
        return {requests.GROUPS: self._groups}

    async def status(self) -> Mapping[str, object]:
        return {"multicast": self._summary()}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        summary = self._summary()
        if not summary.groups:
            return ()
        groups, members = (
            f"{count:,} {word}{'' if count == 1 else 's'}"
            for count, word in ((summary.groups, "group"), (summary.members, "member"))
        )
        return [("Multicast", f"{groups} with {members}")]

    def _summary(self) -> requests.MulticastStatus:
        members = [member for host in self._answering() for member in host.members] if self._active else []
        groups = set[Group]().union(*(member.groups for member in members))
        return requests.MulticastStatus(groups=len(groups), members=len(members))

    def _answering(self) -> list[HostMembers]:
        """The others still get their packets: their agents may be dead while their pods run."""
        return [host for host in self._all.get().hosts().values() if host.members and self._directory.at(host.address)]

    async def problems(self) -> Iterable[Problem]:
        return await self._problems() if self._active else ()

    async def _problems(self) -> tuple[Problem, ...]:
        of_kernel = (*self._active.problems(), *await self._losses.get().problems()) if self._active else ()
        return (*self._own.problems(), *self._pods.problems(), *of_kernel)

    async def _groups(self, _: Nothing) -> requests.Groups:
        losses = self._losses.get() if self._active else None
        sent, received = [await losses.by_group(name) if losses else {} for name in ("sent", "received")]
        members: dict[Group, list[requests.MemberStatus]] = {}
        for host in self._answering():
            for member in host.members:
                shown = {version: self._shown(host, member, version) for version in (4, 6)}
                for group in member.groups:
                    members.setdefault(group, []).append(shown[version_of(group)])
        groups = (
            requests.GroupStatus(
                group=str(ip_address(group)),
                members=tuple(sorted(members[group], key=lambda member: (member.name or "", member.address))),
                sent=sent.get(group, 0),
                received=received.get(group, 0),
            )
            for group in sorted(members, key=lambda group: (len(group), group))
        )
        dropped = await losses.dropped() if losses else requests.Dropped()
        return requests.Groups(groups=tuple(groups), dropped=dropped, problems=await self._problems())

    def _shown(self, host: HostMembers, member: model.Member, version: int) -> requests.MemberStatus:
        entry = host.entries.get(member.address)
        return requests.MemberStatus(
            name=None if entry is None else entry.title,
            address=str(self._policy.endpoints.of_version(version, member.address)),
            host=self._directory.nickname(host.peer),
            peer=host.peer,
        )


def _has_traces() -> bool:
    """Whether the kernel has the device, or the table that copies packets."""
    with suppress(ruleset.NftablesError):
        if any(name.startswith(f"{nft_rules.PREFIX}multicast") for name in ruleset.tables("netdev")):
            return True
    return device.is_present()
