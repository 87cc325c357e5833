"""`weavemesh check`: sends packets between pods, and shows where they stop."""

import argparse

from weavemesh.base.formatting import printable
from weavemesh.check.requests import CHECK, CheckLine, CheckReport, CheckRequest
from weavemesh.cli.output import agent_of, print_json
from weavemesh.status.settled_status import settled_status

_RESULTS = {True: "ok", False: "FAILED", None: "-"}


def check(arguments: argparse.Namespace) -> int:
    """Let the agent send packets, and print the result. The exit status is 0 only if all packets arrive."""
    client = agent_of(arguments)
    settled_status(client, brief=True)
    report = client.ask(CHECK, CheckRequest(peers=tuple(arguments.peers)))
    if arguments.json:
        print_json(report)
    else:
        _print(report)
    return 0 if report.ok else 1


def _print(report: CheckReport) -> None:
    print("from a pod on this host to")
    lines = (*report.lines, *report.names)
    width = max(len(line.destination) for line in lines)
    for line in lines:
        print(_line(line, width))
    for problem in report.problems:
        print(f"\nProblem: {printable(problem.sentence)}")
        if problem.remedy:
            print(f" Remedy: {printable(problem.remedy)}")


def _line(line: CheckLine, width: int) -> str:
    return f"  {_RESULTS[line.ok]:<6}  {printable(line.destination):<{width}}  {printable(line.sentence)}"
