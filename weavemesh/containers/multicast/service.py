"""The agent service that forwards multicast packets and answers API requests about multicast groups.

A host starts listening for joins when it gets its first pod. The forwarder starts when the first pod in the mesh joins
a group.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final

from gossip import PeerName
from weavemesh.base import state_files, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.request import Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress
from weavemesh.containers.multicast import model, requests
from weavemesh.containers.multicast.addresses import Group, version_of
from weavemesh.containers.multicast.all_members import AllMembers, HostMembers
from weavemesh.containers.multicast.forwarder import Forwarder
from weavemesh.containers.multicast.losses import Losses
from weavemesh.containers.multicast.own_members import OwnMembers
from weavemesh.containers.multicast.own_pods import OwnPods
from weavemesh.containers.pods.model import AttachmentSpec, WiredPod
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.host import Host
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.model import Direction

EXPLAINED_MAX: Final = 256
"""Maximum number of pods in a multicast group whose policies are evaluated to explain why a packet was denied."""


class MulticastService(Service):
    """Forwards multicast packets to and from this host's pods, and enforces network policies on those packets."""

    def __init__(self, host: Host, *, pods: PodService, enforcer: Enforcer, endpoints: Endpoints) -> None:
        self._name, self._directory, self._endpoints = host.identity.name, host.directory, endpoints
        saved = b""
        # Ignore an unreadable file of saved multicast memberships, because the pods will report their groups again.
        with suppress(UserError):
            saved = host.folder.read(state_files.GROUPS) or b""
        self._pods = OwnPods(pods)
        self._own = OwnMembers(host, self._pods, saved)
        # Publish the saved multicast memberships in this host's very first document, so that other hosts do not stop
        # sending multicast packets to its pods.
        host.directory.attach(model.ATTACHMENT, model.encode(self._own.members))
        self._all = AllMembers(host.directory, host.peers)
        self._forwarder = Forwarder(
            host, members=self._all, pods=self._pods, enforcer=enforcer, other_filters=pods.other_filters
        )
        self._losses = Losses(host.directory, self._forwarder)
        self._has_had_pods = False
        host.directory.extras_changed.watch(self._look_for_members)
        host.directory.own_changed.watch(self._on_own_entries_changed)
        self._pods.changed.watch(self._on_pods_changed)
        self._own.changed.watch(self._on_own_members_changed)

    async def open(self) -> None:
        await self._forwarder.open()

    async def run(self) -> None:
        await supervision.supervise(self._pods.run, self._own.run, self._forwarder.run)

    def _look_for_members(self, peer: PeerName) -> None:
        is_ready = self._has_had_pods and not self._forwarder.is_started
        if is_ready and self._directory.attachment(peer, model.ATTACHMENT):
            self._pods.wake()
            self._forwarder.start()

    def _on_own_entries_changed(self) -> None:
        if self._forwarder.is_started or not self._has_had_pods:
            self._pods.wake()
        else:
            self._pods.wake_later()

    def _on_pods_changed(self) -> None:
        if self._pods.by_index and not self._has_had_pods:
            self._has_had_pods = True
            for peer in self._directory.hosts():
                self._look_for_members(peer)

    def _on_own_members_changed(self) -> None:
        self._all.changed(self._name)
        self._forwarder.start()

    async def finish_pod(self, spec: AttachmentSpec, wired: WiredPod | None) -> None:
        """Set up multicast for a newly attached pod, whose process may join or send to a group as soon as it starts."""
        if wired is not None:
            await self._pods.route_new(spec, wired)
        if not self._forwarder.is_started and self._has_had_pods:
            self._pods.wake_later()
            return
        await self._pods.refresh()
        # Do not fail the pod if its rules cannot be applied. It only loses multicast, and the status reports why.
        with suppress(UserError):
            await self.wait_applied()

    # Methods that the policy enforcer calls

    async def wait_applied(self) -> None:
        """Wait until the kernel has the multicast rules for the current policies. Raises UserError if that fails."""
        await self._forwarder.wait_applied()

    async def denied(self, direction: Direction) -> int:
        """Return how many multicast packets policies have denied since the nftables table for multicast was last
        replaced.
        """
        return await self._forwarder.copying.counted("denied-in" if direction == "ingress" else "denied-out")

    def members(self, group: IPAddress) -> list[Endpoint]:
        """Return a limited sample of a multicast group's members on any host, to explain why a packet was denied."""
        return [
            Endpoint(
                self._endpoints.of_version(group.version, member.address),
                host.entries.get(member.address),
                is_mesh=True,
            )
            for host, member in islice(self._all.of_group(group.packed), EXPLAINED_MAX)
        ]

    # API requests and status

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
        members = (
            [member for host in self._live_hosts() for member in host.members] if self._forwarder.is_active else []
        )
        groups = set[Group]().union(*(member.groups for member in members))
        return requests.MulticastStatus(groups=len(groups), members=len(members))

    def _live_hosts(self) -> list[HostMembers]:
        """Return the hosts that are up and have pods in multicast groups.

        Hosts that appear to be down are left out, but still receive multicast packets, because their pods may be
        running without an agent.
        """
        return [host for host in self._all.hosts().values() if host.members and self._directory.at(host.address)]

    async def problems(self) -> Iterable[Problem]:
        return await self._problems() if self._forwarder.is_active else ()

    async def _problems(self) -> tuple[Problem, ...]:
        of_kernel = (*self._forwarder.problems(), *await self._losses.problems()) if self._forwarder.is_active else ()
        return (*self._own.problems(), *self._pods.problems(), *of_kernel)

    async def _groups(self, _: Nothing) -> requests.Groups:
        losses = self._losses if self._forwarder.is_active else None
        sent, received = [await losses.by_group(name) if losses else {} for name in ("sent", "received")]
        members: dict[Group, list[requests.MemberStatus]] = {}
        for host in self._live_hosts():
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
            name=None if entry is None else entry.display_name,
            address=str(self._endpoints.of_version(version, member.address)),
            host=self._directory.nickname(host.peer),
            peer=host.peer,
        )
