"""`weavemesh status`: shows the state of the mesh, or one part of it."""

import argparse
import sys

from weavemesh.api.client import ApiClient
from weavemesh.api.messages import SOCKET_NAME
from weavemesh.api.settled_status import settled_status
from weavemesh.cli.output import print_json, run_dir
from weavemesh.status import text
from weavemesh.status.report import StatusReport


def status(arguments: argparse.Namespace) -> int:
    """Print the status. The exit status is 0 only if all is well, whichever part is shown."""
    is_brief = arguments.part in ("targets", "pods") or (arguments.part is None and not arguments.json)
    report = settled_status(ApiClient(run_dir(arguments) / SOCKET_NAME), brief=is_brief)
    if arguments.json:
        print_json(_values(report, arguments.part))
    else:
        sys.stdout.write(_text(report, arguments.part))
    return 0 if report.ok else 1


def _values(report: StatusReport, part: str | None) -> object:
    match part:
        case "peers":
            return report.peers
        case "connections":
            return report.router.connections
        case "targets":
            return report.router.targets
        case "ipam":
            return report.ipam
        case "pods":
            return report.pods
        case _:
            return report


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
