"""Show the hosts, tunnels and containers of the mesh in a browser.

Group: diagnosis
"""

import argparse
import asyncio
import gc

from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of
from weavemesh.cli.shared.reader import STDERR, ending_with_reader
from weavemesh.status.requests import BRIEF, STATUS
from weavemesh.ui.server import MapServer


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh ui",
        more="It prints the address of the page, which only browsers on this host can open, and runs until Ctrl-C.",
    )


def run(arguments: argparse.Namespace) -> int:
    agent = agent_of(arguments)
    agent.ask(STATUS, BRIEF)  # an error is better seen here than in the browser
    server = MapServer(agent)
    print(f"Open {server.address} in a browser on this host. Ctrl-C ends it.", flush=True)
    gc.enable()  # other commands end before there is garbage
    # A script may close the standard output after it has read the address. The end of ssh closes both outputs.
    with ending_with_reader(STDERR):
        asyncio.run(server.serve())
    return 0
