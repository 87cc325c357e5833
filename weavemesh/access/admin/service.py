"""Replicates and stores the mesh file, and passes its content to the policy, route and DNS services."""

import asyncio
import random
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from logging import INFO
from typing import Final

from msgspec.structs import replace

from gossip import Delivered, GossipNews, PeerName
from weavemesh.access.admin import codes, requests, saved
from weavemesh.access.admin.decision import decide, is_lost
from weavemesh.access.admin.replica import CHANNEL, Replica
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.admin.trust import Trust, TrustFiles
from weavemesh.access.routes.service import RouteService
from weavemesh.base import supervision
from weavemesh.base.autosave import not_stored, warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.logs import Event, log
from weavemesh.base.node_remedies import GIVE_ADMIN_KEY
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.containers.dns.service import DnsService
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.credentials.admin_key import TrustAnchor
from weavemesh.mesh.dependencies import logins
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.config_summary import ConfigSummary, networks_digest
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.policy.service import PolicyService
from weavemesh.policy.sources import MESH_FILE, PolicySources

LAG_CHECK_INTERVAL_S: Final = 2.0
"""Interval between checks for hosts that have not received the current revision through gossip."""
NAMED_MAX: Final = 3
"""Maximum number of hosts to name in a problem."""


class AdminService(Service):
    """Applies the mesh file on this host.

    The constructor already loads the stored policies, so that a restart never leaves containers unprotected.

    A Kubernetes node ignores the policies, and its pods never wait for a revision. It stores no trust anchor, because
    its manifest alone decides which key it trusts.
    """

    def __init__(
        self, host: Host, *, sources: PolicySources, policy: PolicyService, routes: RouteService, dns: DnsService
    ) -> None:
        self._dns = dns
        self._host, self._sources, self._policy, self._routes = host, sources, policy, routes
        self._files = TrustFiles.of(host.config)
        self._is_node = host.config.node is not None
        self._stored_trust = Trust() if self._is_node else self._files.read()
        self._trust = self._stored_trust.with_option(host.config.admin)
        if not self._files.is_complete():
            self._stored_trust = Trust()
        self._stored = saved.Saved()
        with suppress(UserError) if self._is_node else nullcontext():
            self._stored = saved.read(host.folder)
        kept = saved.Saved() if self._is_node and self.anchor is None else self._stored
        self._has_conflict, self._has_spread = kept.has_conflict, kept.has_spread
        self._replica = Replica(kept.revision, anchor=self._trust.anchor)
        self._replica.set_ring(self._ring_id())
        self._unsupported: Problem | None = None
        self._storing = asyncio.Lock()
        self._peers_changed = asyncio.Event()
        host.peers.watch(self._peers_changed.set)
        self._reconciler = Reconciler(self._reconcile)
        self._content: Content | None = None
        """The policies, routes and DNS settings of the mesh file. None if this host's stored copy has gone missing or
        cannot be parsed.
        """
        self._applied = self._replica.current
        """The latest revision whose policies and routes have been installed in the kernel."""
        self._with_policies: set[PeerName] = set()
        """The other hosts that report a mesh file with policies."""
        for view in host.mesh.core.peers():
            self._note_claim(view.name)
        self._on_changed()
        host.peers.watch_each(self._on_peer_changed)
        host.peers.watch(self._hold_containers)
        host.mesh.own = replace(host.mesh.own, config=self._summary())
        host.mesh.listen(CHANNEL, self._receive, self._replica)
        host.pool.changed.watch(self._on_ring_changed)
        sources.changed.watch(self._on_local_change)
        policy.attempted.watch(self._on_local_change)
        host.peers.routes.changed.watch(self._on_local_change)

    @property
    def anchor(self) -> TrustAnchor | None:
        """The trusted admin key and the highest revision number adopted so far. None if no key is trusted."""
        return self._trust.anchor

    @property
    def is_empty(self) -> bool:
        """True if the mesh file is known to be empty."""
        return self._missing_revision_problem() is None and self._content == Content()

    async def run(self) -> None:
        try:
            await supervision.supervise(self._reconciler.run, self._push_to_lagging_hosts)
        finally:
            await self._note_spread()

    async def serving(self) -> None:
        await self._reconciler.passes.wait_until(lambda: self._is_node or not self._missing_revision_problem())

    def answers(self) -> Answers:
        return {
            requests.MESH_FILE: self._state,
            requests.SUBMIT: self._submit,
            requests.CLAIMS: self._claims,
            requests.TRUST: self._change_trust,
        }

    def status_lines(self) -> Iterator[tuple[str, str]]:
        if (revision := self._replica.revision) is not None and revision.body:
            is_trusted = self.anchor is not None and self.anchor.key == revision.key
            remark = "" if is_trusted else ", of a key that is no longer trusted"
            remark += ", without its policies" if self._is_node else ""
            yield "Mesh file", f"revision {revision.number}{remark}"
        if (option := self._host.config.admin) and self._trust.has_retired(option):
            yield "Note", "--admin or WEAVEMESH_ADMIN has no effect, because `weavemesh admin` has retired its key"

    async def problems(self) -> Iterable[Problem]:
        own = self._missing_revision_problem(), self._unsupported, *self._reconciler.problems
        return filter(None, (*own, self._unprotected_hosts_problem()))

    def _unprotected_hosts_problem(self) -> Problem | None:
        """Return a problem if a policy selects hosts that run a release without policies for hosts.

        While 0.7.0 is adjacent, a host that ignores these policies can join. Then delete this method and its code.
        """
        policies, directory = self._sources.policies, self._host.directory
        owners = self._host.peers.ranges.keys() - directory.gone if policies.for_hosts else ()
        hosts = [
            peer
            for peer in sorted(owners)
            if (config := self._sources.config_of(peer)) and config.hosts_fingerprint is None
            if policies.protecting(peer) and directory.clusters.of(peer) is None
        ]
        if not hosts:
            return None
        names = abridged([*map(directory.display_name, hosts)], at_most=NAMED_MAX)
        return codes.HOST_UNPROTECTED(
            f"the ports of {names} are open to the mesh, because the release there ignores policies for hosts",
            remedy="upgrade weavemesh there",
            peers=hosts[:NAMED_MAX],
        )

    def _ring_id(self) -> str | None:
        ring_id = self._host.pool.allocator.ring_id
        return None if ring_id is None else ring_id.hex()

    def _is_lost(self) -> bool:
        return is_lost(self._replica, protected_by=self._trust.protected_by)

    def _missing_revision_problem(self) -> Problem | None:
        """Return a problem if this host lacks a required revision, otherwise None."""
        anchor = self._trust.anchor
        if self._is_node and anchor is not None and self._applied is None:
            return codes.REVISION_MISSING(
                f"this node lacks revision {anchor.revision} or later of the mesh file, so its names may not resolve, "
                "and packets for its routes may leave unencrypted",
                remedy="wait for a host that has it, and check WEAVEMESH_ADMIN of the DaemonSet",
            )
        if self._is_lost():
            sentence = "this host has lost its revision of the mesh file, so containers are isolated and none can start"
        elif anchor is not None and anchor.revision > 0 and self._applied is None:
            sentence = f"no container starts here until this host has revision {anchor.revision} of the mesh file"
        else:
            return None
        return codes.REVISION_MISSING(
            sentence,
            remedy="wait for a host that has it, or start one; only if none has it, run `weavemesh apply FILE` here",
        )

    def _missing_key_problem(self) -> Problem | None:
        """Return a problem if this host trusts no key although the mesh file has policies. `config_drift` reports it.

        A host that is out of contact counts too, so that no partition lets containers start without their policies.
        """
        if self.anchor is not None or not self._with_policies:
            return None
        views = filter(None, map(self._host.mesh.core.peer, self._with_policies))
        owners = self._with_policies & self._host.peers.ranges.keys()
        if not any(view.reachable for view in views) and owners <= {*self._host.pool.allocator.gone()}:
            return None
        return codes.ADMIN_KEY_MISSING(
            "no container starts here, because the mesh file has policies and this host trusts no admin key",
            remedy=codes.TRUST_THE_KEY,
        )

    def _hold_containers(self) -> None:
        """Refuse new containers and devices for as long as they would lack the policies of the mesh file."""
        problem = None if self._is_node else self._missing_revision_problem() or self._missing_key_problem()
        self._sources.set_incomplete(problem)

    def _on_peer_changed(self, peer: PeerName) -> None:
        before = len(self._with_policies)
        self._note_claim(peer)
        # The watchers of the whole table are called later, and a container could start in between.
        if len(self._with_policies) != before:
            self._hold_containers()

    def _note_claim(self, peer: PeerName) -> None:
        view = self._host.mesh.core.peer(peer)
        if view is None or view.hops == 0 or not view.is_member:
            self._with_policies.discard(peer)
        # While a host's agent starts, its last claim stands.
        elif (summary := summary_of(view)) and summary.config:
            is_foreign = summary.ring is not None and self._ring_id() not in (None, summary.ring.ring_id.hex())
            if summary.config.requires_key(is_node=summary.node is not None) and not is_foreign:
                self._with_policies.add(peer)
            else:
                self._with_policies.discard(peer)

    def _summary(self) -> ConfigSummary:
        applied, revision, anchor = self._applied, self._replica.revision, self._trust.anchor
        content = self._content or Content()
        return ConfigSummary(
            admin_key=anchor.key if anchor else None,
            revision=applied.number if applied else 0,
            tag=applied.tag if applied else "",
            is_empty=not (revision and revision.body),
            has_conflict=self._has_conflict,
            has_policies=bool(self._sources.policies.for_pods),
            only_observes=self._host.config.policy == "observe",
            has_local_policies=any(policies for name, policies in self._sources.by_source.items() if name != MESH_FILE),
            fingerprint=None if self._host.config.node else self._policy.fingerprint(),
            hosts_fingerprint=self._sources.without_twins.hosts_fingerprint,
            has_routes=bool(self._routes.statuses()),
            routes=networks_digest(status.network for status in self._routes.statuses()),
            file_routes=networks_digest(content.routes),
            file_has_dns=bool(content.all_names or content.resolvers),
            file_has_policies=bool(content.all_policies),
        )

    def _on_local_change(self) -> None:
        # Every host has to process each update of this host's record. While a new revision is being applied, skip the
        # intermediate updates; the record is published once at the end.
        if self._applied == self._replica.current:
            self._publish()

    def _publish(self) -> None:
        if (summary := self._summary()) != self._host.mesh.own.config:
            self._host.mesh.publish(config=summary)

    # Gossip

    def _receive(self, message: Delivered) -> None:
        self._offer(message.payload, sender=message.source)

    def _offer(self, payload: bytes, *, sender: str) -> bool:
        before, now = self._replica.revision, asyncio.get_running_loop().time()
        if is_adopted := self._replica.receive(payload, sender=self._host.peers.lineages.of(sender), now=now):
            self._on_adopted(before)
        return is_adopted

    def _on_ring_changed(self) -> None:
        before = self._replica.revision
        if self._replica.set_ring(self._ring_id()):
            self._on_adopted(before)
        elif self._applied is not None and self._replica.current is None:
            self._on_changed()
        elif self.anchor is None:
            self._hold_containers()

    def _on_adopted(self, before: Revision | None) -> None:
        revision = self._replica.revision
        assert revision is not None
        self._has_conflict = before is not None and revision.overrides(before, has_spread=self._has_spread)
        self._has_spread = False
        self._host.mesh.feed(GossipNews(CHANNEL, revision.encode()))
        self._on_changed()

    def _on_changed(self) -> None:
        """Update policies, DNS and routes after the revision, the trusted key or the address ring has changed."""
        self._replica.anchor = self._trust.anchor
        if (current := self._replica.current) is None:
            self._applied = None
        else:
            self._trust = self._trust.trusting(TrustAnchor(current.key, current.number))
            self._replica.anchor = self._trust.anchor
        self._content = self._set_policies()
        is_awaited = not self._replica.revision and bool(self.anchor and (self._is_node or self.anchor.revision > 1))
        self._dns.set_signed(self._trust.dns or SignedDns(is_unknown=self._content is None or is_awaited))
        self._peers_changed.set()
        self._hold_containers()
        self._reconciler.wake()

    async def _push_to_lagging_hosts(self) -> None:
        """Keep sending the current revision of the mesh file to hosts that have an older one. While no host is behind,
        sleep until the table of peers changes.
        """
        mesh, rng = self._host.mesh, random.Random()
        while True:
            await self._reconciler.passes.wait_until(lambda: self._replica.current)
            await self._peers_changed.wait()
            await asyncio.sleep(LAG_CHECK_INTERVAL_S)
            self._peers_changed.clear()
            await self._note_spread()
            views = filter(None, map(mesh.core.peer, self._host.peers.lineages.answered & {*mesh.core.reachable()}))
            claims = {view.name: summary.config for view in views if (summary := summary_of(view)) and summary.config}
            if self._replica.behind(claims):
                self._peers_changed.set()
            if peer := self._replica.pick_lagging_host(claims, rng=rng):
                mesh.send(CHANNEL, peer, self._replica.state())

    async def _note_spread(self) -> None:
        """Record when all hosts that trust the same key, reachable or not, have reported the current revision."""
        if self._has_spread or (current := self._replica.current) is None or current != self._applied:
            return
        for view in map(self._host.mesh.core.peer, self._host.peers.ranges):
            if view is None or (summary := summary_of(view)) is None:
                return
            if summary.config and summary.config.admin_key == current.key and summary.config.tag != current.tag:
                return
        self._has_spread = True
        await self._store()

    # Applying and storing

    def _set_policies(self) -> Content | None:
        """Put the mesh file's network policies into effect on this host, and return the parsed mesh file.

        If the stored mesh file has gone missing or cannot be parsed, install a deny-all policy and return None.
        """
        revision = self._replica.revision
        content, policies, unknown = decide(self._replica, protected_by=self._trust.protected_by)
        self._sources.set_signed([] if self._is_node else policies)
        sentence = f"a part of the mesh file has no effect on this host: {', '.join(unknown)}"
        self._unsupported = codes.REVISION_UNSUPPORTED(sentence, remedy="upgrade weavemesh here") if unknown else None
        if content is not None:
            tag = revision.tag if revision and revision.body else ""
            dns = SignedDns(names=content.names, wildcard_names=content.wildcard_names, resolvers=content.resolvers)
            self._trust = replace(self._trust, protected_by=tag, dns=dns if tag else None)
        return content

    async def _reconcile(self) -> Sequence[Problem]:
        current, content = self._replica.current, self._content
        problems = await self._store()
        try:
            # A host that trusts a key and has no revision does not know its routes, so it keeps them.
            if content is not None and (self._replica.revision or not self.anchor):
                await self._routes.set_signed({text: dict(gateways) for text, gateways in content.routes.items()})
            if current != self._applied and not self._is_node:
                await self._policy.wait_applied(needs_holding=False)
        except UserError as failure:
            self._publish()
            return (*problems, failure.problem)
        # Marking a revision as applied lets new containers start. Skip it if a newer revision has arrived in the
        # meantime, because containers may have to wait until that one is applied too.
        if current == self._replica.current:
            if current is not None and current != self._applied:
                log(INFO, Event.REVISION_APPLIED, revision=current.number)
            self._applied = current
        self._hold_containers()
        self._publish()
        return problems

    async def _store(self) -> tuple[Problem, ...]:
        """Write the revision of the mesh file and then the trust anchor to disk, and return a problem for each write
        that fails.

        Both take effect even if they cannot be stored. If only the trust anchor is stored, the host will lack the
        policies of the mesh file after a restart, and will isolate its containers until it receives the revision again.
        """
        unstored: tuple[Problem, ...] = ()
        async with self._storing:
            wanted, trust = saved.Saved(self._replica.revision, self._has_conflict, self._has_spread), self._trust
            try:
                if wanted != self._stored:
                    await asyncio.to_thread(saved.write, self._host.folder, wanted)
                    self._stored = wanted
            except UserError as error:
                effect = "lose it until this host gets it again"
                unstored = (not_stored("the mesh file", cause=error.problem, effect=effect),)
            try:
                if trust != self._stored_trust and not self._is_node:
                    await asyncio.to_thread(self._files.write, trust)
                    self._stored_trust = trust
            except UserError as error:
                unstored += (not_stored("the trusted admin key", cause=error.problem),)
        return unstored

    # Requests

    async def _state(self, query: requests.MeshFileQuery) -> requests.MeshFileState:
        if self._is_node and self.anchor is None:
            raise UserError("this Kubernetes node does not follow the mesh file", remedy=GIVE_ADMIN_KEY)
        anchor, revision = self._trust.anchor, self._replica.revision
        return requests.MeshFileState(
            admin_key=anchor.key if anchor else None,
            revision_min=anchor.revision if anchor else 0,
            signed=revision.encode() if revision else b"",
            is_current=self._replica.current is not None,
            is_lost=self._is_lost(),
            gateways={name: self._routes.find_gateway(name) for name in query.gateways},
            logins=tuple(map(str, await logins())) if query.gateways else (),
        )

    async def _submit(self, request: requests.SubmitRequest) -> Changed:
        revision, current = Revision.decode(request.signed), self._replica.current
        if revision is not None and current is not None and current.tag not in revision.ancestors:
            raise UserError("another revision arrived in the meantime, so nothing was changed", remedy="run this again")
        if revision is None or not self._offer(request.signed, sender=self._host.identity.name):
            raise UserError(
                "this host does not accept the revision, because of its key, its number or its mesh",
                remedy="`weavemesh admin show` prints the key that it trusts",
            )
        return Changed(sentences=(*map(str, await self._reconciler.wait_attempted()), *self._policy.notes()))

    async def _claims(self, _: Nothing) -> dict[str, requests.Claim]:
        return {
            view.name: requests.Claim(reachable=view.reachable, config=summary.config)
            for view in self._host.mesh.core.peers()
            if (summary := summary_of(view))
        }

    async def _change_trust(self, request: requests.TrustRequest) -> Changed:
        if self._is_node:
            raise UserError("a Kubernetes node takes its admin key from the DaemonSet", remedy=GIVE_ADMIN_KEY)
        anchor = None if request.anchor is None else TrustAnchor.parse(request.anchor)
        self._trust = self._trust.trusting(anchor)
        if request.clear:
            self._trust = replace(self._trust, protected_by="")
            self._replica.revision, self._has_conflict = None, False
        self._on_changed()
        unstored = await self._store()
        if request.clear:
            await self._reconciler.wait_attempted()
        return Changed(sentences=warnings(unstored))
