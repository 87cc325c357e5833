"""`weavemesh expel` excludes a host from the mesh by giving all other hosts a new cluster secret."""

from collections.abc import Sequence
from contextlib import closing

import click

from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.confirmation import confirm
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import answers_of, print_note
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.containers.pods.requests import RING_SUBJECT
from weavemesh.operations.remote import expulsion, expulsion_plan, ssh
from weavemesh.operations.remote.expulsion import Member
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.status.explain import find_peer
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
        confirmed = [*expulsion_plan.lines(expelled, {report.agent.name: local.name} | proposed, [report])]
        _confirm(confirmed)
    with closing(ssh.hosts_exactly(names)) as hosts:
        members = {local: own} | _examine(hosts, report, expelled, typed=host, is_kept=bool(keep))
        staying = {member.report.agent.name: asked.name for asked, member in members.items()}
        plan = [*expulsion_plan.lines(expelled, staying, [member.report for member in members.values()])]
        if plan != confirmed:
            _confirm(plan, is_confirmed=yes)
        expulsion.expel(expelled, members=members, local=local, run_dir=cli.run_dir)
    done = [f"{expulsion_plan.name_of(expelled)} is expelled; all who stay have a new cluster secret"]
    done.append("other hosts can use its addresses after two leases; `weavemesh status ipam` says when")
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
    """Return the running hosts that should stay in the mesh by default, as a map from peer name to nickname."""
    peers = [peer for peer in expulsion_plan.candidates(report, expelled) if ssh.is_host_name(peer.nickname)]
    names = {typed, expelled.nickname, *(peer.nickname for peer in peers)}
    addresses = {name: [address for address, _ in ssh.servers_of(name)] for name in names}
    return expulsion_plan.proposed(peers, expelled=expelled, typed=typed, addresses=addresses)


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


def _confirm(plan: Sequence[str], *, is_confirmed: bool = False) -> None:
    for line in plan:
        print_note(printable(line))
    if not is_confirmed:
        confirm((), remedy="answer yes, or use --keep with --yes")
