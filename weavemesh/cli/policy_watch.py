"""`weavemesh policy watch`: prints connections that network policies deny."""

import argparse
import time
from typing import Final, NoReturn

import msgspec

from weavemesh.base.formatting import printable, protocol_and_port
from weavemesh.base.request import Poll
from weavemesh.cli.output import NEWS_S, agent_of, print_note
from weavemesh.cli.reader import ending_with_reader
from weavemesh.policy.requests import DENIALS, Denial, DeniedEnd

PAUSE_S: Final = 1.0
"""Packets of the same connection within this time are one line."""


@ending_with_reader()
def watch(arguments: argparse.Namespace) -> NoReturn:
    """Print the last denied connections, and then new ones until interrupted."""
    client, known = agent_of(arguments), 0
    if not arguments.json and not client.ask(DENIALS).denials:
        print_note("no connection was denied on this host lately; waiting for the next one")
    while True:
        recent = client.ask(DENIALS, Poll(known=known, wait_s=NEWS_S))
        for denial in recent.denials:
            print(msgspec.json.encode(denial).decode() if arguments.json else line(denial), flush=True)
        known = recent.known
        time.sleep(PAUSE_S)


def line(denial: Denial) -> str:
    """A denied connection for people."""
    at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(denial.last_at))
    what = protocol_and_port(denial.protocol, denial.port)
    verb = "denied" if denial.dropped else "would be denied"
    why = f"{denial.direction} rules of {', '.join(denial.policies)}" if denial.policies else denial.reason
    count = f"  \N{MULTIPLICATION SIGN}{denial.count}" if denial.count > 1 else ""
    return printable(f"{at}  {_end(denial.client)} → {_end(denial.server)}  {what}  {verb}: {why}{count}")


def _end(end: DeniedEnd) -> str:
    return end.address if end.name is None else f"{end.name} ({end.address})"
