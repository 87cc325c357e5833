"""`weavemesh expel` excludes a host from the mesh by giving all other hosts a new cluster secret."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing

import click

from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import display_name, printable
from weavemesh.base.host_port import split_address
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.confirmation import confirm
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import answers_of, print_note
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.containers.pods.requests import RING_SUBJECT
from weavemesh.operations.remote import expulsion, ssh
from weavemesh.operations.remote.expulsion import Member
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.status.diagnose import removed_peers
from weavemesh.operations.status.explain import distinct_names, find_peer
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import STATUS_AFTER_CHANGE


@click.command(cls=Command, example="expel host3")
@click.argument("host", help="name or ID of the host", shell_complete=completion.HOSTS)
@click.option(
    "--keep",
    multiple=True,
    metavar="HOST,...",
    help="the hosts that stay, by their ssh names (default: confirm a list of the running ones)",
)
@click.option("--yes", is_flag=True, help="do not ask; needs --keep")
@click.pass_obj
def expel(cli: Invocation, host: str, *, keep: Sequence[str], yes: bool) -> Result:
    """Expel a host from the mesh by giving all other hosts a new cluster secret.

    The plan is shown before anything changes. This command connects over ssh only to host names that you have typed or
    confirmed. If it is interrupted, run it again. Not supported on Kubernetes.
    """
    own = expulsion.examine(cli.agent())
    report, local = own.report, TargetHost(own.report.agent.nickname, cli.agent())
    expelled = find_peer(report, host)
    if expelled.ourselves:
        raise UserError("a host cannot expel itself", remedy="run this on a host that you trust")
    if yes and not keep:
        remedy = "name the hosts that stay with --keep"
        raise UserError("--yes cannot confirm names that come from the mesh", remedy=remedy, exit_status=2)
    names, confirmed = [name for name in dict.fromkeys(",".join(keep).split(",")) if name not in ("", local.name)], []
    if not keep:
        proposed = _proposed(report, expelled, typed=host)
        names = list(proposed.values())
        confirmed = [*_plan(expelled, {report.agent.name: local.name} | proposed, [report])]
        _confirm(confirmed)
    with closing(ssh.hosts_exactly(names)) as hosts:
        members = {local: own} | _examine(hosts, report, expelled, typed=host, is_kept=bool(keep))
        staying = {member.report.agent.name: asked.name for asked, member in members.items()}
        plan = [*_plan(expelled, staying, [member.report for member in members.values()])]
        if plan != confirmed:
            _confirm(plan, is_confirmed=yes)
        expulsion.expel(expelled, members=members, local=local, run_dir=cli.run_dir)
    done = [f"{_display_name(expelled)} is expelled; all who stay have a new cluster secret"]
    done.append("other hosts can use its addresses when its lease ends; `weavemesh status ipam` says when")
    problems = cli.agent().ask(STATUS_AFTER_CHANGE).own_problems
    done += warnings(problem for problem in problems if problem.subject == RING_SUBJECT)
    if any(expelled.name in route.peers and "mesh file" in route.sources for route in report.routes):
        done.append("the mesh file still names it as a gateway; remove it there, and run `weavemesh apply FILE`")
    if any(peer.config and peer.config.admin_key for peer in report.peers):
        done.append(
            "if the private admin key was ever on that host, replace it with `weavemesh admin create --replace`; "
            "a new key does not travel through the mesh"
        )
    return sentences(done)


def _proposed(report: StatusReport, expelled: PeerStatus, *, typed: str) -> dict[str, str]:
    """Return the running hosts that should stay in the mesh by default, as a map from peer name to nickname.

    The nicknames are used as ssh host names, so those that resolve to the expelled host's address are omitted.
    Otherwise the expelled host could obtain the new secret by creating a Sybil host with such a nickname.
    """
    suspect = {address for name in {typed, expelled.nickname} for address, _ in ssh.servers_of(name)}
    if expelled.endpoint and expelled.via == "direct":
        suspect.add(split_address(expelled.endpoint)[0])
    others = [peer for peer in report.peers if peer.reachable and peer.proven and not peer.ourselves]
    uses = Counter(peer.nickname for peer in others)
    return {
        peer.name: peer.nickname
        for peer in others
        if peer is not expelled and uses[peer.nickname] == 1 and ssh.is_host_name(peer.nickname)
        if suspect.isdisjoint(address for address, _ in ssh.servers_of(peer.nickname))
    }


def _examine(
    hosts: Hosts, report: StatusReport, expelled: PeerStatus, *, typed: str, is_kept: bool
) -> dict[TargetHost, Member]:
    """Log in to each host that is to stay in the mesh, and verify its identity. Nothing is changed.

    Raises UserError if a name leads to the expelled host or to a host outside this mesh.
    """
    forbidden, known = ssh.servers_of(typed), {peer.name for peer in report.peers} - {expelled.name}

    def examine(host: TargetHost) -> Member:
        if forbidden.isdisjoint(ssh.servers_of(host.name)):
            member = expulsion.examine(host.agent)
            if member.report.agent.name in known:
                return member
        raise UserError("this name leads to the expelled host, or to another mesh", remedy="check your ssh settings")

    members = {}
    for host, member in answers_of(hosts, examine):
        if isinstance(member, UserError):
            otherwise = (
                "leave it out of --keep, and invite it again later"
                if is_kept
                else "name the hosts that stay with --keep"
            )
            raise UserError(
                f"nothing was changed, because of {printable(host.name)}: {member.sentence}",
                remedy=f"{member.remedy}; or {otherwise}",
            )
        members[member.report.agent.name] = host, member
    members.pop(report.agent.name, None)
    return dict(members.values())


def _plan(expelled: PeerStatus, staying: Mapping[str, str], reports: Sequence[StatusReport]) -> Iterator[str]:
    """Yield the lines of the plan that the operator must confirm.

    `staying` maps peer IDs to ssh host names. The first of `reports` must be the local host's.
    """
    peers = reports[0].peers
    settled = {*staying, expelled.name, *removed_peers(peers, reports[0].ipam)}
    left_out = [peer for peer in peers if peer.name not in settled]
    yield f"these hosts stay, and get a new secret: {', '.join(sorted(staying.values()))}"
    yield f"this host is expelled: {_display_name(expelled)}"
    if left_out:
        yield f"these lose the mesh too, until you invite them again: {', '.join(map(_display_name, left_out))}"
    leaving = {peer.name for peer in (expelled, *left_out)}
    losses = sorted({loss for report in reports for loss in _losses(report, leaving)})
    yield from losses or ["no route, relay or policy depends on them"]


def _losses(report: StatusReport, leaving: Collection[str]) -> Iterator[str]:
    names = distinct_names(report.peers)
    for route in report.routes:
        if lost := [peer for peer in route.peers if peer in leaving]:
            yield f"the route to {route.network} loses {len(lost)} of its {len(route.peers)} gateways"
    paths = [(path.origin, path.peer, path.relay) for path in report.router.indirect]
    for *ends, relay in (*paths, *((report.agent.name, peer.name, peer.via) for peer in report.peers)):
        if relay in leaving and not any(end in leaving for end in ends):
            yield f"the path between {' and '.join(sorted(names.get(end, end) for end in ends))} loses its relay"
    for name, peer in report.policy.hosts.items() if report.policy else ():
        if peer in leaving:
            yield f"{report.agent.nickname} keeps the policies of {name} until you change its --policy-from"


def _confirm(plan: Sequence[str], *, is_confirmed: bool = False) -> None:
    for line in plan:
        print_note(printable(line))
    if not is_confirmed:
        confirm((), remedy="answer yes, or use --keep with --yes")


def _display_name(peer: PeerStatus) -> str:
    return display_name(nickname=peer.nickname, name=peer.name)
