"""Finds hosts whose admin key, mesh file revision, policies or routes differ from those of the other hosts.

Each host reports these values itself, and could lie. A remedy therefore never quotes a key that another host has
reported, which might lead the user to trust an attacker's key. This module does no I/O.
"""

from collections.abc import Iterator, Sequence
from typing import Literal

from weavemesh.access.admin import codes
from weavemesh.base.node_remedies import GIVE_ADMIN_KEY
from weavemesh.base.problem import Code, Problem
from weavemesh.base.version import release_of
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status.diagnose import departed_peers, join_display_names
from weavemesh.operations.status.report import PeerStatus, StatusReport

Difference = Literal["no-key", "other-key", "behind", "ahead"]
_TRUST = "`weavemesh admin trust KEY` with what `weavemesh admin show` prints"


def members(report: StatusReport) -> list[PeerStatus]:
    """Return the hosts whose configuration is compared, omitting those that are removed, excluded or in another mesh.

    Only a limited number of unproven hosts are included, because they may be Sybil hosts.
    """
    departed = departed_peers(report.peers, report.ipam)
    return [
        peer
        for peer in report.peers
        if peer.ourselves
        or (peer.foremost and peer.version and peer.secrets and peer.ring_id in (None, report.ipam.ring_id))
        if peer.name not in departed
    ]


def difference(own: ConfigSummary, other: ConfigSummary) -> Difference | None:
    """Return how another host's configuration differs from `own`, or None if it matches.

    `own` must have an admin key.
    """
    if other.admin_key != own.admin_key:
        return "no-key" if other.admin_key is None else "other-key"
    if other.tag == own.tag:
        return None
    return "behind" if (other.revision, other.tag) < (own.revision, own.tag) else "ahead"


def config_drift(report: StatusReport) -> tuple[list[Problem], list[str]]:
    """Compare the admin keys, mesh file revisions, policies and routes of all hosts.

    Return problems for the differences that matter, and notes for those that are harmless or intended.
    """
    hosts = members(report)
    plain = [peer for peer in hosts if peer.node is None]
    following = [peer for peer in hosts if not is_keyless_node(peer)]
    own = next((peer.config for peer in following if peer.ourselves), None)
    findings: list[tuple[Problem, bool]] = []
    if own is not None:
        findings += _with_key(own, following) if own.admin_key else _without_key(following)
    claims = [own] if own else [peer.config for peer in following if peer.config and peer.config.admin_key]
    if file := max(claims, key=lambda claim: claim.revision, default=None):
        findings += keyless_nodes(file, hosts)
    problems = [problem for problem, matters in findings if matters]
    notes = [str(problem) for problem, matters in findings if not matters]
    notes += exceptions(plain) if own is not None and not own.is_empty else ()
    return problems, [*notes, *([] if problems else _local_differences(hosts))]


def ignoring_host_policies(hosts: Sequence[PeerStatus]) -> list[PeerStatus]:
    """Return the plain hosts whose release does not know policies for hosts.

    While 0.7.0 is adjacent, a host may ignore these policies. Then delete this function.
    """
    silent = (peer for peer in hosts if not (peer.config and peer.config.hosts_fingerprint is not None))
    # An agent of 0.7.0 leaves that field of all hosts out of its report, so the version must agree.
    releases = ((peer, release_of(peer.version or "")) for peer in silent if peer.node is None)
    return [peer for peer, release in releases if release and release < (0, 8, 0)]


def is_keyless_node(peer: PeerStatus) -> bool:
    return peer.node is not None and not (peer.config and peer.config.admin_key)


def keyless_nodes(file: ConfigSummary, hosts: Sequence[PeerStatus]) -> Iterator[tuple[Problem, bool]]:
    """Yield what the nodes without an admin key lack of the mesh file in `file`, and whether packets are at risk."""
    groups: dict[bool, list[PeerStatus]] = {}
    for peer in filter(is_keyless_node, hosts):
        config = peer.config or ConfigSummary()
        # A node may have the same routes as options.
        differs = file.file_routes not in ("", config.routes)
        if differs or file.file_has_dns:
            groups.setdefault(differs, []).append(peer)
    for is_at_risk, nodes in groups.items():
        sentence = f"the routes, names and resolvers of the mesh file do not apply on {join_display_names(nodes)}"
        sentence += ", so pods' packets for its routes may leave unencrypted" if is_at_risk else ""
        yield codes.ADMIN_KEY_MISSING(sentence, remedy=GIVE_ADMIN_KEY, peers=[peer.name for peer in nodes]), is_at_risk


def exceptions(hosts: Sequence[PeerStatus]) -> Iterator[str]:
    """Yield notes on the hosts whose operators have configured them to allow more than the mesh file does."""
    if local := [peer for peer in hosts if peer.config and peer.config.has_local_policies]:
        yield f"local policies, which can allow what the file does not, apply on {join_display_names(local)}"
    if observing := [peer for peer in hosts if peer.config and peer.config.only_observes]:
        yield f"policies drop nothing on {join_display_names(observing)}, because of `--policy observe`"


def _with_key(own: ConfigSummary, hosts: Sequence[PeerStatus]) -> Iterator[tuple[Problem, bool]]:
    groups: dict[Difference | None, list[PeerStatus]] = {}
    for peer in hosts:
        if peer.config is None:
            continue
        kind = difference(own, peer.config)
        # Ignore an outdated revision on a host that is down, because the host catches up when it returns. A missing or
        # different admin key is still reported, because only an operator can fix it.
        if peer.reachable or kind in ("no-key", "other-key"):
            groups.setdefault(kind, []).append(peer)

    def problem(code: Code, kind: Difference, sentence: str, remedy: str) -> Problem:
        return code(
            sentence.format(join_display_names(groups[kind])), remedy=remedy, peers=[peer.name for peer in groups[kind]]
        )

    if "other-key" in groups:
        remedy = "run `weavemesh --on all admin trust KEY` with the key that `weavemesh admin create` has printed last"
        remedy += f"; on Kubernetes, {GIVE_ADMIN_KEY}" if any(peer.node for peer in groups["other-key"]) else ""
        yield (
            problem(codes.ADMIN_KEY_DIFFERS, "other-key", "the admin key differs between this host and {}", remedy),
            True,
        )
    if "no-key" in groups:
        sentence = "the mesh file does not apply on {}, where no admin key is trusted"
        yield problem(codes.ADMIN_KEY_MISSING, "no-key", sentence, f"there, run {_TRUST} here"), not own.is_empty
    if "behind" in groups:
        sentence = f"revision {own.revision} of the mesh file is not applied on {{}}"
        yield problem(codes.REVISION_BEHIND, "behind", sentence, "if this persists, run `weavemesh status` there"), True
    if "ahead" in groups:
        sentence = f"this host has revision {own.revision} of the mesh file, but a newer one is reported by {{}}"
        yield problem(codes.REVISION_BEHIND, "ahead", sentence, "if this persists, run `weavemesh status` there"), True
    if conflicts := [peer for peer in groups.get(None, ()) if peer.config and peer.config.has_conflict]:
        sentence = (
            f"revision {own.revision} was signed without knowledge of what "
            f"{join_display_names(conflicts)} had, which is lost"
        )
        remedy = "run `weavemesh apply FILE` with the intended file"
        yield codes.REVISION_OVERRIDDEN(sentence, remedy=remedy, peers=[peer.name for peer in conflicts]), True


def _without_key(hosts: Sequence[PeerStatus]) -> Iterator[tuple[Problem, bool]]:
    if trusting := [peer for peer in hosts if peer.config and peer.config.admin_key]:
        sentence = (
            f"this host trusts no admin key, unlike {join_display_names(trusting)}, "
            "so the mesh file does not apply here"
        )
        if any(peer.config and peer.config.requires_key(is_node=peer.node is not None) for peer in trusting):
            sentence += ", and no container can start"
        matters = any(peer.config and not peer.config.is_empty for peer in trusting)
        yield codes.ADMIN_KEY_MISSING(sentence, remedy=codes.TRUST_THE_KEY), matters


def _local_differences(hosts: Sequence[PeerStatus]) -> Iterator[str]:
    """Yield notes on the hosts that have no policies or no routes while other hosts have some."""
    configs = [(peer, peer.config) for peer in hosts if peer.config and peer.reachable]
    is_node = any(peer.ourselves and peer.node for peer in hosts)
    policies = [(peer, config.has_policies) for peer, config in configs if peer.node is None and not is_node]
    routes = [(peer, config.has_routes) for peer, config in configs if (peer.node is not None) == is_node]
    remedy = "the option `route` gives them to all nodes" if is_node else "`weavemesh apply` gives them to all hosts"
    for subject, claims in (("network policies exist", policies), ("routes exist", routes)):
        lacking = [peer for peer, has_some in claims if not has_some]
        if 0 < len(lacking) < len(claims):
            yield f"{subject} on other hosts, but not on {join_display_names(lacking)}; {remedy}"
