"""`weavemesh check` sends test packets between pods and to the outside, and shows where they are lost."""

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.table import Column, Cut, Table
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result
from weavemesh.operations.check.requests import CHECK, CheckReport, CheckRequest
from weavemesh.operations.status.settled_status import settled_status
from weavemesh.operations.status.text import labelled, problem_fields

_RESULTS = {True: Styled("ok", "good"), False: Styled("FAILED", "bad"), None: Styled("-", "quiet")}
_COLUMNS = (
    Column(""),
    Column(""),
    Column("", Cut(3, to=40, tail=19)),
    Column("", Cut(1, to=44), Cut(2), is_prose=True),
)


@click.command(cls=Command, example="check web3", on="all")
@click.argument(
    "peers",
    nargs=-1,
    metavar="[HOST]...",
    help="name or address of a host, pod or container (default: all hosts)",
    shell_complete=completion.ALL_NAMES,
)
@click.pass_obj
def check(cli: Invocation, peers: tuple[str, ...]) -> Output:
    """Send test packets between containers and to the outside, and show where they are dropped.

    Test containers run briefly on the hosts involved. The exit status is 0 only if all their packets arrive and their
    DNS lookups succeed.
    """

    def ask(agent: ApiClient) -> Result:
        settled_status(agent, brief=True)
        report = agent.ask(CHECK, CheckRequest(peers=peers))
        return Result(report, [_text(report)], status=0 if report.ok else 1)

    # Check from one host at a time. Each check needs a test pod on every host, and each host allows only a few test
    # pods at once.
    return cli.ask(ask, at_once=1)


def _text(report: CheckReport) -> str:
    rows = [
        ("", _RESULTS[line.ok], line.title or line.destination, line.sentence)
        for line in (*report.lines, *report.names)
    ]
    problems = (f"\n{labelled(problem_fields(problem), label_columns=len('Problem'))}" for problem in report.problems)
    return f"from a {report.workload} on this host to\n{Table(_COLUMNS, rows)}{''.join(problems)}"
