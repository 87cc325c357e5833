"""Show the state of this host and of the mesh, and all problems.

Group: diagnosis
"""

import argparse
import sys

from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of, print_json
from weavemesh.status import text
from weavemesh.status.report import StatusReport
from weavemesh.status.requests import ALL_FIELDS
from weavemesh.status.settled_status import settled_status


def declare(command: Command) -> None:
    command.runs(run, example="weavemesh status peers", more="The exit status is 0 only if all is well.")
    command.add_argument(
        "part",
        nargs="?",
        choices=("peers", "connections", "targets", "ipam", "pods"),
        help="show only this part, in full",
    )
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    """Print the status. The exit status is 0 only if all is well, whichever part is shown."""
    client = agent_of(arguments)
    report = settled_status(client, brief=arguments.part in (None, "targets", "pods"))
    if arguments.json and arguments.part is None:
        fields = client.ask(ALL_FIELDS)
        print_json(fields)
        return 0 if fields["ok"] else 1
    if arguments.json:
        print_json(_values(report, arguments.part))
    else:
        sys.stdout.write(_text(report, arguments.part))
    return 0 if report.ok else 1


def _values(report: StatusReport, part: str) -> object:
    match part:
        case "peers":
            return report.peers
        case "connections":
            return report.router.connections
        case "targets":
            return report.router.targets
        case "ipam":
            return report.ipam
        case _:
            return report.pods


def _text(report: StatusReport, part: str | None) -> str:
    match part:
        case "peers":
            return text.peers(report)
        case "connections":
            return text.connections(report)
        case "targets":
            return text.targets(report)
        case "ipam":
            return text.ipam(report)
        case "pods":
            return text.pods(report)
        case _:
            return text.overview(report)
