"""`weavemesh ui`: serves the live map until it is interrupted, or its ssh or `kubectl exec` has ended."""

import argparse
import asyncio
import gc

from weavemesh.cli.output import agent_of
from weavemesh.cli.reader import STDERR, ending_with_reader
from weavemesh.status.requests import BRIEF, STATUS
from weavemesh.ui.server import MapServer


def ui(arguments: argparse.Namespace) -> int:
    """Print the address of the page, and serve it."""
    agent = agent_of(arguments)
    agent.ask(STATUS, BRIEF)  # an error is better seen here than in the browser
    server = MapServer(agent)
    print(f"Open {server.address} in a browser on this host. Ctrl-C ends it.", flush=True)
    gc.enable()  # other commands end before there is garbage
    # A script may close the standard output after it has read the address. The end of ssh closes both outputs.
    with ending_with_reader(STDERR):
        asyncio.run(server.serve())
    return 0
