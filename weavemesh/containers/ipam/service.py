"""Handles the local API requests that query or change the address ring.

Each request is validated before it is passed to `ipam_crdt`, so that a refusal comes with an explanation and a remedy.
"""

import shlex
from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network

import ipam_crdt
from gossip import Mesh, PeerName
from ipam_crdt import Owner
from weavemesh.base import node_remedies
from weavemesh.base.autosave import not_stored, warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import and_more, display_name, duration, printable
from weavemesh.base.own_pod import WORKLOAD, remedy_here
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import DEVICE_IDENT, EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.ipam import requests
from weavemesh.containers.pods.display_names import in_use
from weavemesh.containers.pods.model import WiringFailed
from weavemesh.containers.pods.requests import RING_SUBJECT
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.control.address_pool import AddressPool, AllocationRefused, NotDurable
from weavemesh.mesh.control.codes import LEFT
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.directory.names import host_names, in_cluster, relative
from weavemesh.mesh.directory.search import address_of
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.ipv6 import embedded_address

ALLOCATION_DEADLINE_S = 20.0
"""Timeout for allocating an address through `weavemesh ipam`. Allocating an address for a pod has the same timeout."""
LEAVE_S = 20.0
"""How long a leaving host waits for another host to take over its addresses."""
NAMED_MAX = 8
"""Maximum number of peers that a message lists by name."""


class IpamService(Service):
    """The agent's service that handles API requests about the address ring."""

    def __init__(
        self,
        mesh: Mesh,
        *,
        pool: AddressPool,
        membership: Membership,
        directory: Directory,
        pods: PodService,
        domain: str | None,
    ) -> None:
        self._mesh, self._pool, self._membership = mesh, pool, membership
        self._own_name, self._directory, self._domain = Owner(directory.own_name), directory, domain
        self._pods = pods

    def answers(self) -> Answers:
        return {
            requests.REMOVE: self.remove,
            requests.LEAVE: self.leave,
            requests.LOOKUP: self.lookup,
            requests.ALLOCATE: self.allocate,
            requests.CLAIM: self.claim,
            requests.RELEASE: self.release,
            requests.YIELD: self.yield_range,
        }

    async def remove(self, request: requests.RemoveRequest) -> Changed:
        """Declare a peer permanently gone, and report when its addresses can be reused."""
        self._require_ring()
        if request.peer is None:
            return await self._remove_non_members()
        owner = self._resolve_peer(request.peer, prefers_silent=True)
        if owner == self._own_name:
            raise UserError(
                "a host cannot remove itself",
                remedy=remedy_here(
                    on_a_host="run `weavemesh down --leave` to leave the mesh", on_a_node=node_remedies.INSTEAD["down"]
                ),
            )
        view, name = self._mesh.peer(PeerName(owner)), self._display_name(owner)
        if view is not None and view.reachable:
            raise UserError(
                f"{name} is running, and a running host cannot be removed",
                remedy=remedy_here(
                    on_a_host="run `weavemesh down --leave` there; if you no longer trust that host, run "
                    f"`weavemesh expel {owner}`",
                    on_a_node=f"stop it first; if you no longer trust a node, {node_remedies.INSTEAD['expel']}",
                ),
            )
        unstored = await self._change_despite_full_disk(ipam_crdt.Gone(owner))
        free_in_s = self._pool.allocator.status().gone.get(owner)
        count = sum(network.num_addresses for network in self._pool.allocator.owned(owner))
        if free_in_s is None:
            return Changed(sentences=(f"{name} owns no addresses",))
        return Changed(
            sentences=(
                f"{name} is removed; {self._when_free(f'its {count} addresses', free_in_s)}",
                "if it returns before that, it keeps them",
                *unstored,
            )
        )

    async def _remove_non_members(self) -> Changed:
        allocator = self._pool.allocator
        unstored = await self._change_despite_full_disk(ipam_crdt.Gone(None))
        gone = allocator.status().gone
        if not gone:
            return Changed(sentences=("all hosts that own addresses have the cluster secret",))
        removed = f"{self._listed(sorted(gone))} {'is' if len(gone) == 1 else 'are'} removed"
        return Changed(sentences=(f"{removed}; {self._when_free('the addresses', max(gone.values()))}", *unstored))

    def _when_free(self, addresses: str, free_in_s: float) -> str:
        """Return a sentence that says when the addresses of removed hosts can be reused."""
        if self._reachable():
            return f"other hosts can use {addresses} in {duration(free_in_s)} at the earliest"
        return (
            f"{addresses} stay reserved while this host reaches no other one, because it may itself be cut off; start "
            f"or add another host, and they are free in {duration(free_in_s)} at the earliest"
        )

    async def leave(self, _: Nothing) -> Changed:
        """Leave the mesh, and wait until another peer has taken over all our addresses, unless we are the last."""
        allocator = self._pool.allocator
        if not allocator.ready:
            raise UserError("this host is not in a mesh yet", remedy="run `weavemesh reset` instead")
        reachable = self._reachable()
        reachable_owners = [owner for owner in reachable if allocator.owned(owner)]
        if reachable_owners and all(map(allocator.is_ephemeral, reachable_owners)):
            raise UserError(
                "this host reaches only ephemeral hosts, which take over no addresses",
                remedy="add or start a permanent host, and try again; or run `weavemesh reset` here",
            )
        if not reachable_owners:
            return await self._leave_as_last_host(reachable)
        if not allocator.has_left:
            await self._change(ipam_crdt.Leave())
        if not await self._pool.wait_until(lambda: allocator.has_handed_over, deadline_s=LEAVE_S):
            raise UserError(
                f"this host has left the mesh, but no other host has taken over its addresses within {LEAVE_S:g} s",
                remedy="try again; or run `weavemesh reset` here, and then "
                f"`weavemesh rmpeer {self._own_name}` on another host",
            )
        return Changed(sentences=("this host has left the mesh; other hosts have its addresses",))

    async def _leave_as_last_host(self, reachable: set[Owner]) -> Changed:
        """Leave without a handover. Raises UserError unless all other hosts have left or were removed.

        A host that is cut off reaches nobody either, but its ring still lists the others.
        """
        allocator = self._pool.allocator
        other_owners = [owner for owner in allocator.owners() if owner != self._own_name]
        if silent := [owner for owner in other_owners if not allocator.is_gone(owner)]:
            raise UserError(
                "no other host of the mesh can be reached to take over this host's addresses, but the mesh still has "
                f"{self._listed(silent)}",
                remedy="try again when one can be reached, or run `weavemesh down` to keep them; or run `weavemesh "
                f"reset` here, and then `weavemesh rmpeer {self._own_name}` on another host, if any is left",
            )
        if reachable:
            raise UserError(
                f"no other host has addresses, but this host is still connected to {self._listed(sorted(reachable))}",
                remedy="try again when each of them has finished joining or leaving; or run `weavemesh reset` here",
            )
        if not allocator.has_left:
            await self._change(ipam_crdt.Leave())
        sentences = ["this was the last host of the mesh, so the mesh no longer exists"]
        if other_owners:
            removed = self._listed(other_owners)
            sentences.append(f"if a removed host ({removed}) returns, run `weavemesh rmpeer {self._own_name}` there")
        return Changed(sentences=tuple(sentences))

    async def lookup(self, request: requests.LookupRequest) -> requests.Holder:
        """Return an address together with the host that owns it and the pod, container or host that uses it.

        The request may give the address itself, an ident on this host, or a name in the mesh.
        """
        address = await address_of(self._directory, self._pool, request.subject)
        holders = (ident for ident, held in self._pool.allocator.allocations().items() if held == address)
        ident = next((ident for ident in holders if ident not in self._directory.lost), None)
        named = {HOST_IDENT: "this host", EXPOSED_IDENT: "this host", **await self._pod_names()}
        return self._holder(address, ident, display_name=named.get(ident or ""))

    async def allocate(self, request: requests.AllocateRequest) -> requests.Holder:
        """Allocate any free address to an ident, or return the address that it already has."""
        return await self._allocated(request.ident, None)

    async def claim(self, request: requests.ClaimRequest) -> requests.Holder:
        """Allocate a specific address to an ident."""
        return await self._allocated(request.ident, _address(request.address))

    async def release(self, request: requests.ReleaseRequest) -> Changed:
        """Release the address of an ident."""
        if request.ident == HOST_IDENT:
            raise UserError("this is the host's own address", remedy="the host keeps it until it leaves the mesh")
        if request.ident == EXPOSED_IDENT:
            raise UserError("this address exposes the mesh through this host", remedy="run `weavemesh hide`")
        if request.ident.startswith(DEVICE_IDENT):
            device = shlex.quote(request.ident.removeprefix(DEVICE_IDENT))
            raise UserError("a device uses this address", remedy=f"run `weavemesh device remove {device}`")
        if request.ident in (attached := await self._pod_names()):
            raise UserError(
                f"{attached[request.ident]} is a {WORKLOAD} on this host and uses its address",
                remedy=f"delete the {WORKLOAD}; its runtime then releases the address",
            )
        address = self._pool.address_of(request.ident)
        self._directory.withdraw(request.ident)
        unstored = await self._change_despite_full_disk(ipam_crdt.Release(request.ident))
        sentence = f"{request.ident} has no address on this host" if address is None else f"{address} is free again"
        return Changed(sentences=(sentence, *unstored))

    async def yield_range(self, request: requests.YieldRequest) -> Changed:
        """Transfer this host's addresses in the requested subnet to another peer that also claims them.

        If `request.peer` is this host, instead accept the blocks in the subnet that other peers have given to this host
        without being asked. Such blocks are otherwise left unused.
        """
        self._require_ring()
        try:
            network = IPv4Network(request.range)
        except ValueError as error:
            raise UserError(
                f"{request.range!r} is not an IPv4 range", remedy="choose one that `weavemesh status ipam` shows"
            ) from error
        claimants = self._pool.allocator.claimants(network)
        others = claimants if request.peer is None else (self._resolve_peer(request.peer),)
        if len(others) != 1:
            raise UserError(
                f"{self._listed([*others]) if others else 'no other host'} {'claim' if others else 'claims'} "
                f"addresses in {network} that this host owns",
                remedy=f"name the host that should have them: `weavemesh ipam yield {network} NAME`",
            )
        await self._change(ipam_crdt.Yield(network, others[0]))
        return Changed(sentences=(f"{self._display_name(others[0])} now owns the addresses of this host in {network}",))

    async def _allocated(self, ident: str, address: IPv4Address | None) -> requests.Holder:
        is_new = self._pool.address_of(ident) is None
        try:
            held = await self._pool.allocate(ident, address, deadline_s=ALLOCATION_DEADLINE_S)
        except AllocationRefused as refused:
            if is_new and self._pool.problem is not None:
                # Undo the allocation, which would otherwise be persisted once the disk has space again.
                self._pool.feed(ipam_crdt.Release(ident))
            problem = in_use(address, self._pool, self._directory, wanted_by=ident) or refused.problem
            raise UserError.of(problem) from refused
        return self._holder(held, ident)

    async def _change(self, event: ipam_crdt.Input) -> None:
        try:
            await self._pool.change(event)
        except NotDurable as error:
            raise error.user_error() from error

    async def _change_despite_full_disk(self, event: ipam_crdt.Input) -> tuple[str, ...]:
        """Apply a change that must succeed even on a full disk. Return a warning if it could not be persisted yet."""
        try:
            await self._change(event)
        except UserError:
            # If no write has returned an error, saving the ring failed because of a hung disk or a shutdown. Only a
            # failed write is tolerated, so re-raise the error.
            if (error := self._pool.problem) is None:
                raise
            effect = "undo it, and other hosts do not know of it"
            return warnings([not_stored(RING_SUBJECT, cause=error.problem, effect=effect)])
        return ()

    async def _pod_names(self) -> Mapping[str, str]:
        """Return the names of this host's pods, keyed by ident."""
        try:
            return self._pods.stopped | {ident: link.display_name for ident, link in (await self._pods.links()).items()}
        except WiringFailed as error:
            raise UserError(f"the interfaces cannot be listed: {error.reason}", remedy="try again") from error

    def _require_ring(self) -> None:
        if not self._pool.allocator.ready:
            raise UserError("there is no address ring yet", remedy="`weavemesh status` shows what this host waits for")
        if self._pool.allocator.has_left:
            raise UserError.of(LEFT)

    def _reachable(self) -> set[Owner]:
        return {Owner(view.name) for view in self._mesh.peers() if view.reachable and view.hops != 0}

    def _resolve_peer(self, text: str, *, prefers_silent: bool = False) -> Owner:
        """Return the peer with this name or nickname, even if it owns no addresses.

        A rebuilt host shares its nickname with its former identities, which stay known for a long time. Those that
        were removed or own nothing count only if there is no other match. With `prefers_silent`, the same then holds
        for running hosts. Raises UserError if no peer or more than one peer matches.
        """
        allocator = self._pool.allocator
        known = {*allocator.owners(), *(Owner(view.name) for view in self._mesh.peers())}
        if text in known:
            return Owner(text)
        nicknames = self._membership.nicknames()
        current = self._membership.current_peers()
        name = relative(text, self._domain)
        matches = [
            peer
            for peer in sorted(known)
            if nicknames.get(peer) == text or name in self._names_of(peer, nicknames.get(peer, ""))
        ]
        matches = [peer for peer in matches if peer in current] or matches
        matches = [peer for peer in matches if nicknames.get(peer) == text] or matches
        matches = [peer for peer in matches if allocator.owned(peer)] or matches
        if prefers_silent:
            running = self._reachable() | {self._own_name}
            matches = [peer for peer in matches if peer not in running] or matches
        if len(matches) > 1:
            raise UserError(f"{text} is the name of {self._listed(matches)}", remedy="use the ID of one of them")
        if matches:
            return matches[0]
        others = sorted(current - {self._own_name})
        raise UserError(
            f"there is no host {text!r} in this mesh",
            remedy=f"the other hosts are {self._listed(others)}" if others else "this host is the only one",
        )

    def _names_of(self, owner: str, nickname: str) -> tuple[str, ...]:
        return host_names(owner, nickname, self._directory.clusters.shown(PeerName(owner)))

    def _holder(self, address: IPv4Address, ident: str | None, *, display_name: str | None = None) -> requests.Holder:
        allocator, ula = self._pool.allocator, self._pool.ula
        owner = next(
            (owner for owner in allocator.owners() if any(address in block for block in allocator.owned(owner))), None
        )
        used = self._directory.at(address)
        name = used[1].display_name if used else None
        if used is not None and owner != self._own_name:
            place = f"{address} belongs to {printable(used[1].display_name)} on {self._display_name(used[0])}"
        elif owner is None:
            place = f"{address} does not belong to a known host"
        elif owner == self._own_name:
            place = f"{address} is in a block of this host" + ("" if ident else " and free")
        else:
            place = f"{address} is in a block of {self._display_name(owner)}"
        return requests.Holder(
            address=str(address),
            ipv6=str(embedded_address(ula, address)) if ula else None,
            ident=ident,
            peer=owner,
            nickname=self._membership.nicknames().get(owner or "", ""),
            name=name,
            sentence=place if ident is None else f"{address} belongs to {display_name or name or ident} on this host",
        )

    def _display_name(self, owner: str) -> str:
        nicknames = self._membership.nicknames()
        nickname, cluster = nicknames.pop(owner, ""), self._directory.clusters.shown(PeerName(owner))
        current = self._membership.current_peers()
        # The name of a removed host is shown with its ID if any other host has it, but not the other way round.
        rivals = [nicknames[peer] for peer in nicknames if peer in current or owner not in current]
        is_unique = nickname not in (*nicknames, *rivals)
        return display_name(nickname=in_cluster(nickname, cluster), name=owner, is_unique=is_unique)

    def _listed(self, names: list[str] | list[Owner]) -> str:
        return ", ".join(map(self._display_name, names[:NAMED_MAX])) + and_more(len(names) - NAMED_MAX)


def _address(text: str) -> IPv4Address:
    try:
        return IPv4Address(text)
    except ValueError as error:
        raise UserError(f"{text!r} is not an IPv4 address", remedy="write it like 10.32.0.7", exit_status=2) from error
