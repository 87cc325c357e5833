"""`weavemesh apply` signs a mesh file and distributes its policies and routes to all hosts."""

import difflib
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

import click
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.access.admin import mesh_file, requests
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.routes.report import public_route_warnings
from weavemesh.api.client import ApiClient
from weavemesh.base.codes import REFUSED
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import display_name, printable
from weavemesh.base.problem import by_severity
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.admin import REVISION_CAP, applied_revision, ask_state, clock_ms, key_option, key_path
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.confirmation import confirm
from weavemesh.cli.shared.host_policies import refuse_unenforced
from weavemesh.cli.shared.inventory import mesh_networks
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.policy_files import nothing_found, read_into
from weavemesh.cli.shared.policy_preview import Effects, effects
from weavemesh.cli.shared.policy_review import review
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Result, plain
from weavemesh.containers.dns.requests import REPLICAS, ReplicasQuery
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.mesh.directory.names import relative
from weavemesh.mesh.peers.config_summary import ConfigSummary, networks_digest
from weavemesh.operations.remote.client import CUT_OFF_S, RemoteClient
from weavemesh.operations.remote.codes import NO_ACCESS
from weavemesh.operations.status import config_drift
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS, STATUS_AFTER_CHANGE
from weavemesh.policy.formats.read import named_hosts

PROPAGATION_TIMEOUT_S: Final = 10.0
"""Maximum time to wait for all reachable hosts to apply the new revision."""
CLOCK_SKEW_MS: Final = 60_000
"""How far the clocks of the machines that sign revisions may differ without a warning."""
_POLL_S: Final = 0.2
_MISSING: Final = {
    "unreachable": "it reaches {} when the agent there is reachable again",
    "behind": "it is not applied on {} yet; if this lasts, run `weavemesh status` there",
    "no-key": "it does not apply on {}, where no admin key is trusted; run `weavemesh admin trust KEY` there",
    "other-key": "it does not apply on {}, where another admin key is trusted; see `weavemesh status`",
}
_EXAMPLE = """\
apply mesh.yaml

  policies:                  # in mesh.yaml; `weavemesh policy apply --help` has more
    database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}
    web: {for: app=web, in: [{from: host:vps1, ports: tcp/80}]}
  routes:
    172.20.0.0/24: [host2, host3]
  resolvers:
    office.lan: [172.20.0.53]
  names:
    grafana.example.com: grafana
    "*.apps.example.com": proxy.vps1
"""


@click.command(cls=Command, example=_EXAMPLE, on="one")
@click.argument(
    "files",
    nargs=-1,
    metavar="FILE...",
    help="YAML or JSON: a file, a directory, or - for standard input",
    shell_complete=completion.FILES,
)
@click.option("--dry-run", is_flag=True, help="make all checks and show the effects, but change nothing")
@click.option("--show", is_flag=True, help="print what is applied, as a file")
@click.option("--yes", is_flag=True, help="do not ask before removing anything or cutting you off")
@key_option
@click.option("-R", "--recursive", is_flag=True, help="also read the directories in a directory")
@click.option("-f", is_flag=True, hidden=True, expose_value=False)
@click.pass_obj
def apply(
    cli: Invocation,
    *,
    files: Sequence[str],
    dry_run: bool,
    show: bool,
    yes: bool,
    key_file: str | None,
    recursive: bool,
) -> Result:
    """Apply the policies, routes and names in a mesh file to all hosts.

    Hosts that are offline or join later also receive them. The given files are combined into one revision, which
    replaces the previous one. Any policy file is a valid mesh file. The command lists the connections that the change
    opens and closes, and warns of selectors that match nothing.

    The revision is signed with the admin key, which never leaves this machine. With --on, that host distributes the
    revision.
    """
    if show:
        if files or dry_run:
            raise UserError("--show takes neither files nor --dry-run", remedy="leave them out", exit_status=2)
        return _show(cli.single_agent())
    written = mesh_file.MeshFiles()
    read_into(written, files, is_recursive=recursive)
    if not (written.documents or written.has_sections):
        remedy = "to remove everything, write `policies: {}`"
        raise nothing_found(files, what="policy or route", is_recursive=recursive, remedy=remedy)

    agent = cli.single_agent()
    plan = _check(agent, written, as_json=cli.as_json)
    if dry_run:
        _warn((*plan.risks, *plan.effects.lockouts))
        old, new = (mesh_file.as_text(side).splitlines() for side in (plan.before, plan.after))
        diff = difflib.unified_diff(old, new, "applied", "new", lineterm="")
        return _result(plan, plan.report, revision=plan.parent, diff=[*diff])

    key, revision = _load_key(key_path(cli, key_file), state=plan.state), plan.parent
    if plan.number is not None:
        _ask_for_consent(plan, is_given=yes)
        revision = Revision.sign(key, plan.after, number=plan.number, ring_id=plan.ring_id, parent=plan.parent)
    assert revision is not None
    with _expecting_lockout(agent, plan):
        if plan.number is not None:
            _warn(agent.ask(requests.SUBMIT, requests.SubmitRequest(signed=revision.encode())).sentences)
        report = _await_propagation(agent, revision, report=plan.report)
        # Only a new status has the problems of a new route.
        if plan.after.routes != plan.before.routes or (plan.after.routes and not plan.state.is_current):
            report = agent.ask(STATUS_AFTER_CHANGE, BRIEF)
    _warn(map(str, by_severity(problem for problem in report.problems if problem.subject in plan.after.routes)))
    return _result(plan, report, revision=revision, diff=None)


class _Plan(Struct, frozen=True, kw_only=True):
    """A mesh file that has passed all checks, and only needs to be signed."""

    state: requests.MeshFileState
    report: StatusReport
    parent: Revision | None
    before: Content
    after: Content
    changes: Mapping[str, str]
    ring_id: str
    number: int | None
    """The number of the new revision, or None if the applied one can stay."""
    risks: Sequence[str]
    """What the operator must confirm."""
    effects: Effects


def _check(agent: ApiClient, written: mesh_file.MeshFiles, *, as_json: bool) -> _Plan:
    """Make all checks that need no admin key, and print their warnings. Raises UserError if one fails.

    Each new check belongs here, so that `--dry-run` makes it too.
    """
    state = ask_state(agent, gateways=(*written.gateway_names(), *written.host_names()))
    report, parent = agent.ask(STATUS, BRIEF), applied_revision(state)
    if parent is not None and (unknown := parent.unknown_sections()):
        raise UserError(f"the mesh file has a section of a later release: {unknown[0]!r}", remedy="upgrade weavemesh")
    before = parent.content() if parent else Content()
    peers = _resolved(before, state=state, report=report)
    after = written.content(peers=peers, before=before, mesh=[*mesh_networks(report)])
    written.check_dns(domain=domain_of(report), hosts=[address for peer in report.peers for address in peer.addresses])
    after.pack()
    refuse_unenforced(before, after, report=report)
    doubts = review(written, agent, report=report, signed_names=after.names, signed_before=before.all_policies)
    if report.ipam.ring_id is None:
        raise UserError("this host has not joined a mesh yet", remedy="see `weavemesh status`")
    changes = mesh_file.changes(before, after)
    preview = effects(agent, before, after, written=written.policies, state=state, report=report, as_json=as_json)
    _warn_of_former_names(after, peers=state.gateways)
    _warn((*map(str, doubts), *preview.warnings))
    for sentence in public_route_warnings(ip_network(text) for text in after.routes if text not in before.routes):
        print_note(sentence)
    _warn(_missing_targets(agent, after, domain=domain_of(report)))
    is_needed = _is_in_doubt(parent, report=report) or not state.is_current or set(changes.values()) - {"unchanged"}
    risks = (*_risky_changes(before, after, state=state, report=report), *_lockouts(before, after, logins=state.logins))
    return _Plan(
        state=state,
        report=report,
        parent=parent,
        before=before,
        after=after,
        changes=changes,
        ring_id=report.ipam.ring_id,
        number=_next_number(state, parent=parent) if is_needed else None,
        risks=risks if is_needed else (),
        effects=preview,
    )


def _warn(sentences: Iterable[str]) -> None:
    for sentence in sentences:
        print_note(f"warning: {printable(sentence)}")


def _ask_for_consent(plan: _Plan, *, is_given: bool) -> None:
    """Raise UserError unless the operator accepts the risks. A script is only warned of what its policies cut off."""
    is_terminal = all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))
    if is_given or not (plan.risks or (is_terminal and plan.effects.lockouts)):
        _warn((*plan.risks, *plan.effects.lockouts))
    else:
        confirm((*(plan.effects.lines if is_terminal else ()), *plan.risks, *plan.effects.lockouts))


@contextmanager
def _expecting_lockout(agent: ApiClient, plan: _Plan) -> Iterator[None]:
    """If the revision cuts off the session of --on, wait only briefly for responses, and explain their absence."""
    if not (plan.effects.ends_session and isinstance(agent, RemoteClient)):
        yield
        return
    agent.patience_s = CUT_OFF_S
    try:
        yield
    except UserError as error:
        if error.problem.code != NO_ACCESS.name:
            raise
        raise UserError(
            f"revision {plan.number} was sent, and has evidently taken effect: the host no longer answers this session",
            remedy="to get back in, correct the file and apply it over an address outside the mesh, which no policy "
            "closes: `weavemesh --on USER@ADDRESS apply FILE`",
            code=NO_ACCESS,
        ) from error


def _show(agent: ApiClient) -> Result:
    state = ask_state(agent)
    if state.is_lost or (state.revision_min and not state.signed):
        raise UserError("this host has no revision of the mesh file", remedy="see `weavemesh status`, or ask another")
    revision = applied_revision(state)
    content, number = (revision.content(), revision.number) if revision else (Content(), 0)
    text = mesh_file.as_text(content)
    return Result(requests.Shown(revision=number, file=text), [f"# revision {number}\n{text}"])


def _load_key(path: Path, *, state: requests.MeshFileState) -> AdminKey:
    """Load the private admin key. Raises UserError if it is missing or is not the key that the host trusts."""
    if state.admin_key is None:
        remedy = "if the mesh has none, run `weavemesh admin create`; otherwise see `weavemesh status`"
        raise UserError("this host trusts no admin key", remedy=remedy)
    if (key := AdminKey.load(path)) is None:
        raise UserError(
            f"there is no admin key in {path}",
            remedy="run this where the key is, with --on and a host of the mesh, or name its file with --key; if it is "
            "lost, run `weavemesh admin create --replace`",
        )
    if key.public != state.admin_key:
        raise UserError(
            f"this host trusts a different admin key from the one in {path}",
            remedy="name the current key with --key; `weavemesh status` says if this host has missed a replacement",
        )
    return key


def _is_in_doubt(revision: Revision | None, *, report: StatusReport) -> bool:
    """Return whether another revision has replaced this one, or may yet do so, unless its content is signed again."""
    return revision is None or any(
        peer.config.has_conflict
        or (peer.config.admin_key == revision.key and (not peer.reachable or peer.config.revision > revision.number))
        for peer in config_drift.members(report)
        if peer.config
    )


def _next_number(state: requests.MeshFileState, *, parent: Revision | None) -> int:
    """Return the number of a new revision, which is the time unless that is too low for the host.

    Hosts keep the highest number. With a count, the side of a partition with more revisions would win, and could undo a
    later denial on the other side. A partition is noticed only after a while, so the time is used always.
    """
    last = max(parent.number if parent and parent.key == state.admin_key else 1, min(state.revision_min, REVISION_CAP))
    if (now_ms := clock_ms()) < last - CLOCK_SKEW_MS:
        print_note(
            "warning: this machine's clock is behind the last revision, so an earlier one from across a partition "
            "could replace this one; correct the clock, or run `weavemesh admin create --replace` if it is right"
        )
    return max(last + 1, now_ms)


def _gateway_ids(content: Content) -> dict[str, str]:
    return {name.lower(): peer for gateways in content.routes.values() for name, peer in gateways}


def _signed_ids(content: Content) -> dict[str, str]:
    return {**_gateway_ids(content), **mesh_file.host_ids(content)}


def _resolved(before: Content, *, state: requests.MeshFileState, report: StatusReport) -> dict[str, str | None]:
    """Return the ID for each name in the file. A running host keeps its place, because any member can take a name."""
    running = {peer.name for peer in config_drift.members(report) if peer.reachable or peer.tunnel == "live"}
    signed, peers = _signed_ids(before), dict(state.gateways)
    gateways = _gateway_ids(before)
    for name, peer in state.gateways.items():
        if (old := signed.get(name.lower())) in running and peer not in (None, old):
            peers[name] = old
            role, kept = ("gateway", "routes") if name.lower() in gateways else ("host", "rules")
            print_note(
                f"warning: another host is now called {name}, but the {role} {old} still runs and keeps its {kept}; "
                f"write its new name, or write {peer} to move them"
            )
    return peers


def _change_lines(changes: Mapping[str, str], after: Content) -> Iterator[str]:
    policies = after.all_policies
    for name, outcome in changes.items():
        gateways = after.routes.get(name.removeprefix("route/"), ()) if outcome != "unchanged" else ()
        display_names = (display_name(nickname=None if name == peer else name, name=peer) for name, peer in gateways)
        line = f"{name} {outcome}" + (f", via {', '.join(display_names)}" if gateways else "")
        document = policies.get(name.removeprefix("policy/"), {}) if outcome != "unchanged" else {}
        named = named_hosts(document) if "hosts" in document else ()
        hosts = (host for host in named if host.peer not in (None, host.name))
        yield line + "".join(f", {host} is {host.peer}" for host in hosts)


def _warn_of_former_names(content: Content, *, peers: Mapping[str, str | None]) -> None:
    gateways = _gateway_ids(content)
    for name in (name for name, peer in peers.items() if peer is None):
        keeper = "that gateway" if name.lower() in gateways else f"host:{name}"
        print_note(f"warning: no host is called {name!r} any more, or several are, so {keeper} keeps its last ID")


def _missing_targets(agent: ApiClient, content: Content, *, domain: str | None) -> Iterator[str]:
    replicas = replace(REPLICAS, timeout_s=STATUS_AFTER_CHANGE.timeout_s)
    signed = SignedDns(names=content.names, wildcard_names=content.wildcard_names, resolvers=content.resolvers)
    signed = signed.within(domain)
    for name, targets in content.all_names.items():
        target = signed.target_of(relative(name, domain))
        if isinstance(target, str) and agent.ask(replicas, ReplicasQuery(name=target, as_target=True)).addresses == ():
            yield f"{name} has no address until something in the mesh is called {targets[0]}"


def _risky_changes(
    before: Content, after: Content, *, state: requests.MeshFileState, report: StatusReport
) -> Iterator[str]:
    """Yield a warning for each destructive or risky change that the operator must confirm."""
    hosts = config_drift.members(report)
    own = next((peer.config for peer in hosts if peer.ourselves and peer.config), ConfigSummary())
    if state.is_lost:
        yield "this host has lost its revision, so it cannot show what the files would remove"
    elif ahead := [peer for peer in hosts if peer.config and config_drift.difference(own, peer.config) == "ahead"]:
        yield (
            f"a newer revision than this host's is reported by {join_display_names(ahead)}; the files will replace it"
        )
    if deleted := [name for name, outcome in mesh_file.changes(before, after).items() if outcome == "deleted"]:
        yield f"the files replace the whole mesh file, so this removes {', '.join(deleted)}"
    old, new = _signed_ids(before), _signed_ids(after)
    for name in sorted(name for name in old.keys() & new if old[name] != new[name]):
        role = f"the gateway {name}" if name in _gateway_ids(after) else f"host:{name}"
        yield f"{role} was the host {old[name]}, and is now another one, {new[name]}"


def _lockouts(before: Content, after: Content, *, logins: Sequence[str]) -> Iterator[str]:
    """Yield a warning for each new route that covers an address from which the operator is logged in.

    The host that the operator is logged in to exempts that address from the route. The other hosts do not know the
    address, so they would route their replies through the mesh and the operator would lose access to them.
    """
    for network in sorted(after.routes.keys() - before.routes.keys()):
        for login in dict.fromkeys(login for login in logins if ip_address(login) in ip_network(network)):
            yield f"you are logged in from {login}, and the route to {network} ends your access to the other hosts"


def _await_propagation(agent: ApiClient, revision: Revision, *, report: StatusReport) -> StatusReport:
    deadline = time.monotonic() + PROPAGATION_TIMEOUT_S
    while True:
        report = _with_current_claims(agent, report)
        claims = [peer.config for peer in config_drift.members(report) if peer.reachable and peer.config]
        has_propagated = all(claim.tag == revision.tag for claim in claims if claim.admin_key == revision.key)
        if has_propagated or time.monotonic() > deadline:
            return report
        time.sleep(_POLL_S)


def _with_current_claims(agent: ApiClient, report: StatusReport) -> StatusReport:
    try:
        claims = agent.ask(requests.CLAIMS)
    except UserError as error:
        if error.problem.code != REFUSED.name:
            raise
        # While 0.7.0 is adjacent, a whole status must do, because its agent lacks that request.
        return agent.ask(STATUS_AFTER_CHANGE, BRIEF)
    peers = (
        replace(peer, reachable=claim.reachable, config=claim.config) if (claim := claims.get(peer.name)) else peer
        for peer in report.peers
    )
    return replace(report, peers=tuple(peers))


def _result(plan: _Plan, report: StatusReport, *, revision: Revision | None, diff: Sequence[str] | None) -> Result:
    """Build the command's result, which says which hosts have applied the revision. Only a dry run has a `diff`.

    A Kubernetes node without an admin key counts only if it lacks routes, names or resolvers of the file.
    """
    members, content = config_drift.members(report), plan.after
    file = ConfigSummary(
        file_routes=networks_digest(content.routes), file_has_dns=bool(content.all_names or content.resolvers)
    )
    of_nodes = [problem for problem, _ in config_drift.keyless_nodes(file, members)]
    lacking = {name for problem in of_nodes for name in problem.peers}
    hosts = [peer for peer in members if peer.name in lacking or not config_drift.is_keyless_node(peer)]
    plain_hosts = [peer for peer in hosts if peer.node is None]
    wanted = ConfigSummary(admin_key=revision.key, revision=revision.number, tag=revision.tag) if revision else None
    missing: dict[str, list[PeerStatus]] = {}
    for peer in hosts:
        if wanted and (kind := config_drift.difference(wanted, peer.config) if peer.config else "behind"):
            is_lagging = kind in ("behind", "ahead")
            missing.setdefault(("behind" if peer.reachable else "unreachable") if is_lagging else kind, []).append(peer)
    local = [peer for peer in plain_hosts if peer.config and peer.config.has_local_policies]
    applied = requests.Spread(
        revision=revision.number if revision else 0,
        changes=plan.changes,
        hosts=len(hosts) - sum(map(len, missing.values())) if revision else 0,
        missing=tuple(
            requests.MissingHost(name=peer.name, nickname=peer.nickname, reason=reason)
            for reason, peers in missing.items()
            for peer in peers
        ),
        local_policies=tuple(peer.name for peer in local),
        preview=plan.effects.json,
    )
    lines = [*_change_lines(plan.changes, content), *(diff or ()), *plan.effects.lines]
    count = f"{applied.hosts} of {len(hosts)} {'hosts' if hosts[1:] else 'host'}"
    lines.append(
        f"revision {applied.revision} is applied on {count}" if diff is None else "dry run: nothing was changed"
    )
    for reason, peers in missing.items():
        others = [peer for peer in peers if peer.name not in lacking]
        if others and (diff is None or reason in ("no-key", "other-key")):
            lines.append(_MISSING[reason].format(join_display_names(others)))
    lines += map(str, of_nodes)
    if content.all_policies and any(peer.node for peer in members):
        lines.append("its policies do not apply on Kubernetes nodes, which enforce those of their API server")
    lines += config_drift.exceptions(plain_hosts)
    return plain(applied, map(printable, lines))
