"""`weavemesh ui` serves a live map of the hosts, pods and connections to a local browser."""

import asyncio
from contextlib import closing
from functools import partial

import click

from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.reader import STDERR, exit_on_hangup
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.ui.server import MapServer
from weavemesh.operations.ui.watch import Watcher


@click.command(cls=Command, example="ui", on="all", has_json=False)
@click.pass_obj
def ui(cli: Invocation) -> None:
    """Show hosts, pods, connections and denied traffic in a browser.

    The page is served on localhost until you press Ctrl-C. It shows the whole mesh, but only the connections of the
    queried hosts (see --on).
    """
    if cli.hosts is None:
        hosts, list_again = Hosts([TargetHost("", cli.agent())]), None
    else:
        hosts, list_again = cli.hosts, partial(cli.program.find_hosts, cli)
    # Exit when standard error is closed, as happens at the end of an ssh session. Standard output is no use for this,
    # because a script may close it after reading the URL.
    with exit_on_hangup(STDERR), closing(Watcher(hosts, list_again=list_again)) as watcher:
        # Query the agents once before serving, so that an error appears in the terminal rather than in the browser.
        watcher.answers()
        server = MapServer(watcher)
        print(f"Open {server.address} in a browser on this host. Ctrl-C ends it.", flush=True)
        asyncio.run(server.serve())
