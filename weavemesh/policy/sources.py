"""Keeps the network policies that apply on this host, grouped by source.

Policies come from the mesh file, from the Kubernetes API server, and from `weavemesh policy apply` on this host. A host
can also have stored copies of other hosts' policies; see `weavemesh.policy.copies`. All are kept, sent and saved as
users wrote them, so that neither state files nor other releases depend on `weavemesh.policy.model`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import IPv4Address
from logging import WARNING
from typing import Any, Final, Literal, Self

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from gossip import Mesh, PeerName
from weavemesh.base import node_remedies, state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.own_pod import with_node_note
from weavemesh.base.problem import Problem
from weavemesh.base.service import Answers, Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.config.agent_config import AgentConfig
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Labels, split_labels
from weavemesh.mesh.directory.nodes import NodePeer, NodeTable
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.directory.sizes import UNPACKED_BYTES_MAX
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy import codes, copies, requests
from weavemesh.policy.cluster_scope import scoped
from weavemesh.policy.formats.read import closed, count_exceptions, read, selects_pods, split, too_many_policies
from weavemesh.policy.memo import memoized
from weavemesh.policy.model import Node, Pods, Policies, Policy
from weavemesh.policy.requests import NodeDetails
from weavemesh.policy.signed_hosts import SignedHosts
from weavemesh.policy.twins import policy_with_twins, with_twins

KUBERNETES: Final = "kubernetes"
LOCAL: Final = "local"
MESH_FILE: Final = "mesh file"
OWN_SOURCES: Final = (KUBERNETES, LOCAL, MESH_FILE)
"""A source with any other name holds stored copies of the policies of the host with that name."""
CLOSING_RULES: Final = {"for": "any", "in": "none", "out": "none"}
"""A short-form policy that denies every connection that no other policy allows."""
NAMED_MAX: Final = 3
"""Maximum number of problems with the copies of one host's policies to list in the status."""
PARTS_MAX: Final = 50
"""Maximum number of a policy's unsupported rules to list in one problem.

This equals the maximum number of rules in a ClusterNetworkPolicy.
"""
OBJECT_BYTES_MIN: Final = 20
"""Lower bound on the size of one policy in JSON. It limits a host to publishing about 10,000 policies."""
_UPGRADE: Final = "upgrade weavemesh here"
_UNDECODABLE: Final = msgspec.DecodeError, RecursionError, UnicodeDecodeError

Outcome = Literal["created", "configured", "unchanged"]
"""The effect of `apply` on a policy, in kubectl's terms."""
Reading = tuple[tuple[Policy, ...], tuple[Problem, ...]]
"""The result of parsing a list of policies: those to enforce, and problems for invalid or partly unsupported ones."""
Parsed = dict[bytes, tuple[Policy, ...]]
"""The policies in each valid JSON document."""


class Source(Struct, frozen=True):
    """The unparsed policies that came from one place: the mesh file, Kubernetes, this host or another host.

    Policies from Kubernetes come with the cluster's namespaces, nodes and DNS servers.
    """

    objects: tuple[msgspec.Raw, ...] = ()
    """One JSON document for each NetworkPolicy, ClusterNetworkPolicy or short-form policy."""
    namespaces: Mapping[str, Labels] = {}
    """Labels of each Kubernetes namespace, by its name."""
    nodes: Mapping[str, NodeDetails] = {}
    resolvers: tuple[str, ...] = ()
    """Addresses of the cluster's DNS servers."""

    def read(self, name: str, *, parsed: Parsed | None = None) -> Reading:
        """Parse these policies, and return them together with any problems. An invalid one gets a closed substitute.

        `name` says where they came from. If it names another host, it is prefixed to the name of each policy. The
        documents in `parsed` are not parsed again. Afterwards, it holds the documents of this source and no others.
        """
        parsed = {} if parsed is None else parsed
        documents = [bytes(content) for content in self.objects]
        for obsolete in parsed.keys() - documents:
            del parsed[obsolete]
        policies: list[Policy] = []
        substitutes: dict[Policy, None] = {}
        problems: list[Problem] = []
        unusable = partial(codes.POLICY_INVALID, subject=name)
        for content in documents:
            try:
                if content not in parsed:
                    parsed[content] = _read(content, is_local=name != KUBERNETES, is_mesh_file=name == MESH_FILE)
                policies += parsed[content]
            except (UserError, *_UNDECODABLE) as error:
                substitutes[_closed(content, is_local=name != KUBERNETES)] = None
                cause = error if isinstance(error, UserError) else UserError(str(error), remedy="correct or delete it")
                sentence = f"a network policy cannot be read, so it closes all that it could select: {cause.sentence}"
                problems.append(unusable(sentence, remedy=cause.remedy if name == KUBERNETES else _UPGRADE))
        problems += [
            codes.POLICY_UNSUPPORTED(
                _unsupported(policy),
                remedy=f"write the policy without {'it' if len(policy.unsupported) == 1 else 'them'}, and check that "
                "it then allows no more than you intend",
                subject=policy.name,
            )
            for policy in policies
            if policy.unsupported
        ]
        policies += substitutes
        if name not in OWN_SOURCES:
            policies = [replace(policy, name=f"{name}/{policy.name}") for policy in policies]
            if (more := len(problems) - NAMED_MAX) > 0:
                sentence = f"{more} more network policies of {name} cannot be read"
                problems[NAMED_MAX:] = [unusable(sentence, remedy=_UPGRADE)]
        return tuple(policies), tuple(problems)


def _unsupported(policy: Policy) -> str:
    parts = policy.unsupported
    if len(parts) == 1:
        return f"a part of the network policy {policy.name} is not supported: {parts[0]}"
    rest = ["`weavemesh policy list` names the others"] if len(parts) > PARTS_MAX else []
    listed = "; ".join((*parts[:PARTS_MAX], *rest))
    return f"{len(parts)} parts of the network policy {policy.name} are not supported: {listed}"


class _Saved(Struct, frozen=True):
    """The content of the `policies` state file."""

    sources: Mapping[str, Source] = {}
    hosts: Mapping[str, PeerName] = {}
    """Maps the name of each host whose policies were copied to its peer name."""
    more_labels: Mapping[str, Labels] = {}
    """Maps each Kubernetes namespace to the labels that `split_labels` separates from its first ones."""
    node_peers: Mapping[str, NodePeer] = {}
    """The peer of each node, so that rules that select nodes work after a restart, before the peers reconnect."""
    kept_copies: tuple[str, ...] = ()
    """The hosts whose stored copies apply even without `--policy-from`."""

    @classmethod
    def of(cls, sources: Mapping[str, Source], hosts: Mapping[str, PeerName]) -> Self:
        """Build the content of the state file for network policies.

        Policies from the mesh file are omitted, because the mesh file is stored separately with its signature.
        """
        sources = {name: source for name, source in sources.items() if name != MESH_FILE}
        if KUBERNETES not in sources:
            return cls(sources, hosts)
        parts = {name: split_labels(labels) for name, labels in sources[KUBERNETES].namespaces.items()}
        cluster = replace(sources[KUBERNETES], namespaces={name: first for name, (first, _) in parts.items()})
        more_labels = {name: dict(rest) for name, (_, rest) in parts.items() if rest}
        return cls({**sources, KUBERNETES: cluster}, hosts, more_labels)

    def source(self, name: str) -> Source:
        """Return the saved policies that came from `name`, such as "local" or "kubernetes".

        The namespace labels in `more_labels` are merged back in.
        """
        first = self.sources[name].namespaces
        namespaces = {namespace: labels | self.more_labels.get(namespace, {}) for namespace, labels in first.items()}
        return replace(self.sources[name], namespaces=namespaces)


class PolicySources(Service):
    """Keeps the network policies that come from the mesh file, from Kubernetes and from this host.

    A change is durable once `save` has succeeded.
    """

    def __init__(
        self,
        config: AgentConfig,
        *,
        directory: Directory,
        peers: PeerTable,
        mesh: Mesh,
        nodes: NodeTable,
        pool: AddressPool,
        folder: StateDirectory,
    ) -> None:
        """Load the stored policies. Raises UserError if the state file is unusable."""
        self._directory, self._mesh, self._peers = directory, mesh, peers
        self._nodes, self._pool = nodes, pool
        self._mesh_networks = pool.networks()
        self.tunnel, self.addresses_changed = config.interface, pool.changed
        self._policy_from = config.policy_from
        self._export_path = config.run_dir / copies.EXPORT_FILE
        self._export_problem: Problem | None = None
        self.is_node = directory.is_node
        """True on a Kubernetes node, where policies cannot be applied manually."""
        saved = _load(folder)
        # 0.7.0 leaves the stored copies in place after the option is dropped. Policies add up, so they must not return.
        copied = {*config.policy_from}
        if not self.is_node:
            copied.update(saved.kept_copies)
        self.may_have_copies = bool(copied)
        """True if the state file, unless it was lost, can hold copies that apply."""
        self.hosts = {name: peer for name, peer in saved.hosts.items() if name in copied}
        """Maps the name of each host whose policies were copied to its peer name."""
        self._sources: dict[str, Source] = {}
        self._node_peers = saved.node_peers
        nodes.restore(saved.node_peers)
        self.by_source: dict[str, tuple[Policy, ...]] = {}
        self._invalid: dict[str, tuple[Problem, ...]] = {}
        """Maps each place that policies come from, such as "local", to the problems with its invalid or unsupported
        policies.
        """
        self._parsed: dict[str, Parsed] = defaultdict(dict)
        """The valid documents of each source, so that a change parses only the new ones."""
        self._parsing = asyncio.Lock()
        """Held while a thread updates the parsed documents of Kubernetes."""
        self._scoped: dict[Policy, Policy] = {}
        """Maps each policy to the form in which the nodes of this cluster enforce it."""
        self._twinned: dict[Policy, Policy] = {}
        """Maps each policy of `without_twins` to its form in `policies`."""
        self._selects_pods: dict[bytes, bool] = {}
        """Maps each document of the mesh file to whether it names a namespace or cluster."""
        self.policies = Policies()
        """All network policies that apply on this host, wherever they came from."""
        self.without_twins = Policies()
        """The same without the IPv6 twins of their networks. Hosts compare this form, which all releases share."""
        self.incomplete: Problem | None = None
        """The reason why this host may lack policies that a new container needs. None if it has all policies."""
        self.changed = Notifier[()]("a change of network policies")
        self._file = Autosave(
            lambda: state_files.POLICIES.encode(
                replace(
                    _Saved.of(self._sources, self.hosts), node_peers=self._node_peers, kept_copies=(*self._copies(),)
                )
            ),
            lambda content: (folder.write_or_remove if self.is_node else folder.write)(state_files.POLICIES, content),
        )
        for name in saved.sources:
            if name in (LOCAL, KUBERNETES, *self.hosts):
                source = saved.source(name)
                self._use(name, source, self._read(name, source))
        if (*self._copies(),) == saved.kept_copies:
            self._file.mark_loaded()
        else:
            self._file.changed(is_urgent=True)
        self._publish()
        peers.watch(self._follow_node_peers)
        nodes.changed.watch(self._follow_node_peers)
        pool.changed.watch(self._follow_mesh_networks)

    @property
    def resolvers(self) -> tuple[str, ...]:
        """The addresses of the Kubernetes cluster's DNS servers. Empty unless a policy names domains."""
        return self._cluster.resolvers

    @property
    def mesh_file_selects_pods(self) -> bool:
        return any(self._selects_pods.values())

    def own_addresses(self) -> tuple[IPv4Address, ...]:
        """Return this host's mesh address, and then its exposed address, as far as it has them."""
        return tuple(filter(None, map(self._pool.address_of, (HOST_IDENT, EXPOSED_IDENT))))

    @property
    def _cluster(self) -> Source:
        return self._sources.get(KUBERNETES, Source())

    async def problems(self) -> Iterable[Problem]:
        invalid = (problem for problems in self._invalid.values() for problem in problems)
        return (*self._unstored(), *self._problems_of_copies(), *invalid, *self.signed_hosts().problems())

    def signed_hosts(self) -> SignedHosts:
        """Return the hosts that the policies of the mesh file name."""
        hosts = self.without_twins.named_hosts
        return SignedHosts(hosts, directory=self._directory, peers=self._peers, mesh=self._mesh)

    def enforced_subject(self, policy: Policy) -> Pods:
        """Return the subject that a policy of `by_source` has in `policies`."""
        return self._scoped.get(policy, policy).subject

    def _unstored(self) -> tuple[Problem, ...]:
        return self._file.unstored("the network policies")

    def answers(self) -> Answers:
        return {requests.HOLDERS: self._holders}

    async def _holders(self, request: requests.DeleteRequest) -> list[str]:
        holders: list[str] = []
        for peer in self._directory.hosts():
            content = self._directory.policies(peer) or b""
            # The search for the text saves parsing the policies of most hosts.
            if any(name.encode() in content for name in request.names):
                policies = (await asyncio.to_thread(_readable, content)).policies
                holders += [peer] if any(policy.name in request.names for policy in policies) else []
        return holders

    async def published(self, peer: PeerName) -> Policies:
        """Return the policies that another host has published.

        If that is a plain host that uses the mesh file, the policies in the mesh file are included.
        """
        local = await asyncio.to_thread(_readable, self._directory.policies(peer))
        config = None if self._directory.clusters.of(peer) else self.config_of(peer)
        signed = self.by_source.get(MESH_FILE, ()) if config and config.revision else ()
        is_current = config is not None and config.hosts_fingerprint == self.without_twins.hosts_fingerprint
        return self._as_enforced(Policies((*local.policies, *(signed if is_current else Policies(signed).for_pods))))

    def _as_enforced(self, policies: Policies) -> Policies:
        return with_twins(replace(policies, signed=self.policies.signed), self._mesh_networks)

    def config_of(self, peer: PeerName) -> ConfigSummary | None:
        """Return what another host last stated about its configuration, if anything."""
        view = self._mesh.peer(peer)
        return summary.config if view and (summary := summary_of(view)) else None

    def enforced_on(self, peer: PeerName) -> Policies | str:
        """Return the policies of another host, or a phrase about that host that says why they are unknown here."""
        view, config = self._mesh.peer(peer), self.config_of(peer)
        if view is None or not view.reachable:
            return "is not in contact with this host"
        if self._directory.clusters.of(peer):
            return "gets its policies from its Kubernetes cluster"
        if config is None or config.fingerprint is None:
            return "has not stated its policies"
        for_hosts = self.without_twins.for_hosts if config.hosts_fingerprint else ()
        if config.hosts_fingerprint in (None, "", self.without_twins.hosts_fingerprint):
            for policies in (Policies(), Policies(self.by_source.get(MESH_FILE, ())), self.without_twins):
                if policies.fingerprint == config.fingerprint:
                    return self._as_enforced(Policies((*policies.for_pods, *for_hosts)))
        if not config.fingerprint:
            return "cannot apply its policies"
        if self.is_node:
            return "has policies that Kubernetes nodes do not read"
        return "has policies of its own" if config.has_local_policies else "does not apply the same mesh file"

    async def open(self) -> None:
        self._export_copies()

    async def run(self) -> None:
        """Save policy changes to disk until cancelled."""
        try:
            await self._file.run()
        finally:
            await self._file.save_now()

    async def save(self) -> tuple[Problem, ...]:
        """Write all changes to disk. On failure, return the problem; the changes still apply, and are saved later."""
        await self._file.save_now()
        return self._unstored()

    async def set_cluster(self, source: Source) -> None:
        """Replace the policies and cluster state that come from the Kubernetes API server."""
        if source == self._sources.get(KUBERNETES):
            return
        if KUBERNETES in self._sources and source.objects == self._cluster.objects:
            reading = self.by_source[KUBERNETES], self._invalid[KUBERNETES]
        else:
            async with self._parsing:
                reading = await asyncio.to_thread(self._read, KUBERNETES, source)
        self._node_peers = self._peers_of(source)
        self._change(KUBERNETES, source, reading)

    def _peers_of(self, source: Source) -> dict[str, NodePeer]:
        return self._nodes.confirmed({name: node.peer for name, node in source.nodes.items()})

    def _follow_node_peers(self) -> None:
        if (peers := self._peers_of(self._cluster)) != self._node_peers:
            self._node_peers = peers
            self._change(KUBERNETES, self._cluster, (self.by_source[KUBERNETES], self._invalid[KUBERNETES]))

    # Policies of the mesh file

    def set_signed(self, documents: Sequence[Mapping[str, Any]]) -> None:
        """Replace the policies that come from the mesh file."""
        contents = [*map(msgspec.json.encode, documents)]
        source = Source(tuple(map(msgspec.Raw, contents)))
        if source == self._sources.get(MESH_FILE, Source()):
            return
        self._selects_pods = memoized(
            lambda content: selects_pods(msgspec.json.decode(content)), contents, before=self._selects_pods
        )
        self._change(MESH_FILE, source, self._read(MESH_FILE, source))

    def set_incomplete(self, problem: Problem | None) -> None:
        """Set the problem that this host lacks the required revision of the mesh file, or clear it by passing None.

        While the problem is set, new containers cannot start.
        """
        if problem != self.incomplete:
            self.incomplete = problem
            self.changed.notify()

    # Policies of this host

    def apply(self, documents: Sequence[Mapping[str, Any]]) -> dict[str, Outcome]:
        """Add local policies, replacing any with the same name, and return the outcome for each name.

        Raises UserError, and changes nothing, if a policy is invalid or the policies are too large to publish.
        """
        kept = self._local()
        if len(msgspec.json.encode(documents)) > UNPACKED_BYTES_MAX:
            raise too_many_policies()
        outcomes: dict[str, Outcome] = {}
        exceptions = 0
        for written in (single for several in documents for single in split(several)):
            policy = read(written, is_local=True)[0]
            name, exceptions = policy.name, count_exceptions(policy, before=exceptions)
            if name in outcomes:
                raise UserError(f"there are two policies with the name {name}", remedy="rename one of them")
            if name in kept and msgspec.json.decode(kept[name]).get("kind") != written.get("kind"):
                raise UserError(
                    f"there is already a policy {name} of another kind",
                    remedy=f"rename one of them, or run `weavemesh policy delete {name}` first",
                )
            content = msgspec.Raw(msgspec.json.encode(written, order="deterministic"))
            outcomes[name] = "created" if name not in kept else "unchanged" if kept[name] == content else "configured"
            kept[name] = content
        self._set_local(kept)
        return outcomes

    def delete(self, names: Iterable[str]) -> None:
        """Remove local policies and copies. Raises UserError, and changes nothing, if a name is that of neither."""
        kept, deleted_copies = self._local(), set[str]()
        copied = self._copy_names()
        for name in names:
            if name in copied:
                deleted_copies.add(name)
            elif kept.pop(name, None) is None:
                if any(policy.name == name for policy in self.by_source.get(MESH_FILE, ())):
                    remedy = with_node_note(
                        "remove it from that file, and run `weavemesh apply FILE`", node_remedies.MESH_FILE
                    )
                    raise UserError(f"the policy {name} comes from the mesh file", remedy=remedy)
                raise UserError(
                    f"no policy {name!r} was applied on this host", remedy="`weavemesh policy list` shows them"
                )
        self._set_local(kept)
        if deleted_copies:
            self._delete_copies(deleted_copies)

    def _local(self) -> dict[str, msgspec.Raw]:
        """Return the policies that were applied on this host, by name. Raises UserError on a Kubernetes node."""
        if self.is_node:
            raise UserError(
                "this host is a Kubernetes node, so the API server has its network policies", remedy="use `kubectl`"
            )
        objects = self._sources.get(LOCAL, Source()).objects
        return {self._parsed[LOCAL][bytes(content)][0].name: content for content in objects}

    def _set_local(self, kept: Mapping[str, msgspec.Raw]) -> None:
        source = Source(tuple(kept[name] for name in sorted(kept)))
        if _packed(source) is None:
            raise too_many_policies()
        if source != self._sources.get(LOCAL):
            self._change(LOCAL, source, self._read(LOCAL, source))
            self._publish()

    def _publish(self) -> None:
        """Publish the local policies, but not the copies, which could open the containers of this host's followers.

        While 0.7.0 is adjacent, this must stay, because its hosts that name this one in `--policy-from` would take
        missing policies for an empty set. Afterwards, only `published`, the warning of `invite` and
        `weavemesh.agent.lost_files` read them.
        """
        packed = _packed(self._sources.get(LOCAL, Source()))
        assert packed is not None, "`_set_local` has checked it"
        self._directory.publish_policies(packed)

    def _read(self, name: str, source: Source) -> Reading:
        return source.read(name, parsed=self._parsed[name])

    def _change(self, name: str, source: Source, reading: Reading) -> None:
        self._use(name, source, reading)
        self._file.changed(is_urgent=True)
        self.changed.notify()

    def _use(self, name: str, source: Source, reading: Reading) -> None:
        known = self._invalid.get(name, ())
        earlier = self.by_source.get(name)
        self._sources[name] = source
        self.by_source[name], self._invalid[name] = reading
        # A change of the nodes or namespaces leaves the policies as they are.
        every = self.policies.policies
        if self.by_source[name] is not earlier:
            self.without_twins = Policies(self._of_all_sources())
            every = self._with_twins()
        self.policies = Policies(
            every,
            self._cluster.namespaces,
            _with_mesh_addresses(self._cluster.nodes, self._node_peers),
            signed=frozenset(policy.name for policy in self.by_source.get(MESH_FILE, ())),
        )
        for problem in self._invalid[name] if self._invalid[name] is not known else ():
            log(WARNING, Event.POLICY_INVALID, reason=str(problem))

    def _follow_mesh_networks(self) -> None:
        if (networks := self._pool.networks()) == self._mesh_networks:
            return
        self._mesh_networks, self._twinned = networks, {}
        if (every := self._with_twins()) != self.policies.policies:
            self.policies = replace(self.policies, policies=every)
            self.changed.notify()

    def _with_twins(self) -> tuple[Policy, ...]:
        add_twins = partial(policy_with_twins, mesh=self._mesh_networks)
        self._twinned = memoized(add_twins, self.without_twins.policies, before=self._twinned)
        return tuple(map(self._twinned.__getitem__, self.without_twins.policies))

    def _of_all_sources(self) -> tuple[Policy, ...]:
        """Return the policies of all sources as this host enforces them, but without twins."""
        # Duplicates are dropped, because a local policy may be a copy of a policy in the mesh file.
        every = dict.fromkeys(policy for name in sorted(self.by_source) for policy in self.by_source[name])
        if not self.is_node:
            return tuple(every)
        cluster = self._directory.clusters.own_name
        self._scoped = memoized(partial(scoped, cluster=cluster), every, before=self._scoped)
        return tuple(self._scoped.values())

    # Stored copies of other hosts' policies

    @property
    def has_own_policies(self) -> bool:
        """Whether this host has local policies or copies, which a host that it invites does not get."""
        return bool(self.by_source.get(LOCAL) or self._copies())

    def missing_copies(self) -> Problem | None:
        """Return a problem if `--policy-from` names a host that was never found, or if there is no copy at all."""
        if self.is_node:
            return None
        has_copies = bool(self._copies())
        hosts = [name for name in self._policy_from if not has_copies or name not in self._sources]
        return copies.missing(hosts) if hosts else None

    def _copies(self) -> dict[str, Source]:
        """Return the copies by the name of their host."""
        return {
            name: self._sources[name]
            for name, policies in self.by_source.items()
            if policies and name not in OWN_SOURCES
        }

    def _copy_names(self) -> list[str]:
        return sorted({policy.name for host in self._copies() for policy in self.by_source[host]})

    def _delete_copies(self, names: Set[str]) -> None:
        for host, source in self._copies().items():
            kept = (
                content
                for content in source.objects
                if names.isdisjoint(policy.name for policy in Source((content,)).read(host)[0])
            )
            rest = Source(tuple(kept))
            self._change(host, rest, self._read(host, rest))
        self._export_copies()

    def _export_copies(self) -> None:
        documents = [content for source in self._copies().values() for content in source.objects]
        try:
            copies.export(documents, path=self._export_path)
        except UserError as error:
            error.extend_remedy(", and restart the agent")
            self._export_problem = error.problem
        else:
            self._export_problem = None

    def _problems_of_copies(self) -> Iterator[Problem]:
        if self.is_node and self._policy_from:
            yield copies.on_node()
        elif hosts := [*self._copies()]:
            configs = (self.config_of(view.name) for view in self._mesh.peers() if view.is_member)
            yield copies.still_enforced(
                hosts,
                policies=self._copy_names(),
                path=self._export_path,
                has_option=bool(self._policy_from),
                has_admin_key=any(config and config.admin_key for config in configs),
            )
        yield from filter(None, (self.missing_copies(), self._export_problem))


def _with_mesh_addresses(nodes: Mapping[str, NodeDetails], peers: Mapping[str, NodePeer]) -> tuple[Node, ...]:
    """Return the nodes sorted by name, each with its mesh addresses appended to its node addresses."""
    in_mesh = {name: tuple(filter(None, (peer.ipv4, peer.ipv6))) for name, peer in peers.items()}
    return tuple(
        Node(name, node.labels, tuple(dict.fromkeys((*node.addresses, *in_mesh.get(name, ())))), in_mesh.get(name, ()))
        for name, node in sorted(nodes.items())
    )


def _read(content: msgspec.Raw | bytes, *, is_local: bool, is_mesh_file: bool = False) -> tuple[Policy, ...]:
    """Parse the policies in one JSON object. Raises DecodeError for bad JSON, and UserError for an invalid policy."""
    return read(msgspec.json.decode(content, type=dict[str, Any]), is_local=is_local, is_mesh_file=is_mesh_file)


def _closed(content: bytes, *, is_local: bool) -> Policy:
    written = None
    with suppress(*_UNDECODABLE):
        written = msgspec.json.decode(content)
    return closed(written, is_local=is_local)


def _load(folder: StateDirectory) -> _Saved:
    if not (stored := folder.read(state_files.POLICIES)):
        return _Saved()
    with state_files.POLICIES.refusing_newer_format(folder.path):
        return _decode(stored)


def _decode(stored: bytes) -> _Saved:
    saved = state_files.POLICIES.decode(stored, _Saved)
    # Reject the whole file if a local policy is no longer valid, because skipping the policy would leave its containers
    # unprotected.
    for content in saved.sources.get(LOCAL, Source()).objects:
        _read(content, is_local=True)
    return saved


@lru_cache(maxsize=4)
def _readable(content: bytes | None) -> Policies:
    """Parse the policies that another host has published. Return none if they are malformed or too many.

    The result is cached, because each status request may need it.
    """
    try:
        objects = msgspec.json.decode(content or b"[]", type=tuple[msgspec.Raw, ...])
    except (msgspec.DecodeError, RecursionError):
        return Policies()
    if len(objects) > UNPACKED_BYTES_MAX // OBJECT_BYTES_MIN:
        return Policies()
    return Policies(Source(objects).read(LOCAL)[0])


def _packed(source: Source) -> bytes | None:
    """Encode the policies for publication in this host's document. Return None if they are too large."""
    return document.pack_policies(msgspec.json.encode(source.objects)) if source.objects else b""
