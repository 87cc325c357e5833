"""`weavemesh policy` applies, deletes and lists network policies, and shows the connections that they deny."""

import time
from collections.abc import Iterator, Sequence
from typing import Final

import click
from msgspec.structs import replace

from weavemesh.api.client import ApiClient
from weavemesh.base.formatting import printable, protocol_and_port
from weavemesh.base.problem import by_severity
from weavemesh.base.table import Cell, Column, Cut, Table, host_column
from weavemesh.base.terminal import paragraphs
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.other_hosts import change_here
from weavemesh.cli.shared.policy_files import nothing_found, read_into
from weavemesh.cli.shared.policy_review import review
from weavemesh.cli.shared.polling import endpoint, updates
from weavemesh.cli.shared.result import Output, Result, plain
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS
from weavemesh.policy import requests
from weavemesh.policy.formats.files import PolicyFiles

_SOURCES = {"local": "this host", "kubernetes": "Kubernetes"}
COLUMNS: Final = (
    Column("NAME", Cut(8, to=24, tail=10)),
    Column("SELECTED HERE", right=True),
    host_column("SOURCE"),
    Column("SELECTS", Cut(1, to=24), Cut(7), is_prose=True),
)
"""Table columns, in the order of the cells that `row` returns."""
PAUSE_S: Final = 1.0
"""Pause between polls in `policy watch`. If several packets of one connection are denied during a pause, they are
printed as a single line.
"""
_POLICY_EXAMPLE = """\
policy apply database.yaml

  policies:                  # the short form, in database.yaml
    database:
      for: app=db            # labels, as `kubectl -l` reads them; `any` is every container
      in:                    # or `any`, or `none`; `out` with `to` is for the other direction
        - from: app=web      # or `any`, or networks: [10.0.0.0/8, "!10.1.0.0/16"]
          ports: tcp/5432    # or several: [tcp/5000-5999, udp/53]
    payment:
      for: app=payment
      out:                   # with a domain, DNS needs no rule
        - to: [domain:api.example.com, "domain:*.example.org"]
          ports: tcp/443
"""


_LOCAL_POLICIES: Final = completion.from_agent(
    lambda cli: (summary.name for summary in completion.ask(cli, requests.POLICIES) if summary.source == "local")
)


@click.group(cls=Group)
def policy() -> None:
    """Restrict which containers can connect to each other, and to which networks and domains.

    The mesh file (`weavemesh apply`) gives policies to all hosts, and `policy apply` to a single host. On
    Kubernetes, apply and delete policies with kubectl.
    """


@policy.command(example=_POLICY_EXAMPLE, on="several")
@click.argument(
    "files",
    nargs=-1,
    metavar="FILE...",
    help="YAML or JSON: a file, a directory, or - for standard input",
    shell_complete=completion.FILES,
)
@click.option("-R", "--recursive", is_flag=True, help="also read the directories in a directory")
# Accept `-f FILE` as kubectl does. `-f` is an ignored flag and FILE remains a positional argument, so all files are
# read in the order given.
@click.option("-f", is_flag=True, hidden=True, expose_value=False)
@click.option("--filename", multiple=True, hidden=True)
@click.pass_obj
def apply(cli: Invocation, *, files: Sequence[str], recursive: bool, filename: Sequence[str]) -> Output:
    """Add or update network policies on this host.

    A policy replaces any existing policy with the same name. Files can contain NetworkPolicies, ClusterNetworkPolicies,
    lists and the short form. Other Kubernetes objects are ignored.

    Prefer `policies` in the mesh file (`weavemesh apply`), which reaches all hosts. Only there can a rule name a host,
    as in `from: host:vps1`.
    """
    written = _read([*files, *filename], is_recursive=recursive)

    def ask(agent: ApiClient) -> Result:
        doubts = review(written, agent, report=agent.ask(LOCAL_STATUS, LOCAL))
        applied = agent.ask(requests.APPLY, requests.ApplyRequest(documents=tuple(written.documents)))
        applied = replace(applied, problems=by_severity(dict.fromkeys((*applied.problems, *doubts))))
        lines = [f"policy/{name} {outcome}" for name, outcome in applied.policies.items()]
        warnings = [] if cli.as_json else [f"warning: {problem}" for problem in applied.problems]
        return Result(applied, [paragraphs(lines)], notes=warnings)

    return cli.ask(ask)


@policy.command(example="policy delete database", on="several")
@click.argument("names", nargs=-1, required=True, metavar="POLICY...", shell_complete=_LOCAL_POLICIES)
@click.pass_obj
def delete(cli: Invocation, names: tuple[str, ...]) -> Output:
    """Delete network policies that were applied on this host."""
    request = requests.DeleteRequest(names=names)
    return change_here(
        cli,
        lambda agent: agent.ask(requests.DELETE, request),
        what=f"a policy {' or '.join(names)}",
        holders=lambda agent: agent.ask(requests.HOLDERS, request),
        command=("policy", "delete", *names),
    )


@policy.command("list", example="policy list", on="all")
@click.pass_obj
def list_policies(cli: Invocation) -> Output:
    """List the network policies that apply on this host.

    Rules that this release cannot enforce are explained below the table.
    """
    how = "kubectl apply -f FILE" if cli.program.is_plugin else "weavemesh apply FILE"
    empty_note = (
        f"no network policy applies on {'these hosts' if cli.has_many_hosts else 'this host'}; `{how}` adds one"
    )

    def ask(agent: ApiClient) -> Result:
        policies = agent.ask(requests.POLICIES)
        table = Table(COLUMNS, [row(summary) for summary in policies])
        unsupported = [
            f"not supported in {summary.name}: {text}" for summary in policies for text in summary.unsupported
        ]
        return Result(policies, [table, paragraphs(unsupported)], if_empty=empty_note)

    return cli.ask(ask)


@policy.command(example="policy watch", on="all")
@click.pass_obj
def watch(cli: Invocation) -> Output:
    """Watch for connections that network policies deny.

    Recent denials come first, followed by new ones. Each line ends with the packet count.

    Run this command on the restricted container's host.
    """

    def denials(agent: ApiClient) -> Iterator[Result]:
        for number, recent in enumerate(updates(agent, requests.DENIALS)):
            if number or recent.denials:
                yield plain(list(recent.denials), map(denial_line, recent.denials))
                time.sleep(PAUSE_S)
            elif not cli.as_json:
                yield Result([], notes=["no connection was denied on this host lately; waiting for the next one"])

    return cli.follow(denials)


def _read(names: Sequence[str], *, is_recursive: bool) -> PolicyFiles:
    """Read the policies from these local files. Raises UserError if there are none or one is invalid."""
    files = PolicyFiles()
    read_into(files, names, is_recursive=is_recursive)
    if not files.documents:
        remedy = "see `weavemesh policy apply --help`"
        raise nothing_found(names, what="network policy", is_recursive=is_recursive, remedy=remedy)
    return files


def row(summary: requests.PolicySummary) -> tuple[Cell, ...]:
    """Return the table cells for a policy."""
    selected = "this host" if summary.selects_host else summary.pods
    return summary.name, selected, _SOURCES.get(summary.source, summary.source), summary.selects


def denial_line(denial: requests.Denial) -> str:
    """Format a denied connection as one human-readable line."""
    at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(denial.last_at))
    what = protocol_and_port(denial.protocol, denial.port)
    verb = "denied" if denial.dropped else "would be denied"
    why = denial.reason
    if denial.policies and not denial.labels_unknown:
        why = f"{denial.direction} rules of {', '.join(denial.policies)}"
    count = f"  \N{MULTIPLICATION SIGN}{denial.count}" if denial.count > 1 else ""
    client = endpoint(denial.client.address, denial.client.name or None)
    server = endpoint(denial.server.address, denial.server.name or denial.domain)
    server = server if denial.group in (None, denial.server.address) else f"{denial.group} → {server}"
    return printable(f"{at}  {client} → {server}  {what}  {verb}: {why}{count}")
