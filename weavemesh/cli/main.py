"""Entry point of the `weavemesh` program."""

import shutil
from collections.abc import Sequence
from typing import Final

import click

from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import is_in_pod
from weavemesh.cli.commands import COMMANDS, COMMON_COMMANDS
from weavemesh.cli.shared.command import hosts_option
from weavemesh.cli.shared.invocation import Invocation, Program
from weavemesh.cli.shared.program import root_group, run
from weavemesh.operations.remote import ssh
from weavemesh.operations.remote.hosts import Hosts

_ENDING_TUNNELS: Final = ("down", "reset", "uninstall")


def _over_ssh(cli: Invocation) -> Hosts:
    if is_in_pod() and shutil.which("ssh") is None:
        raise UserError("--on needs ssh, which the agent's pod lacks", remedy="use `kubectl weavemesh` on your machine")
    options = ["--run-dir", cli.given_run_dir] if cli.given_run_dir else []
    # `ui` lists the hosts again in a thread, which has no context.
    context = click.get_current_context(silent=True)
    ends_tunnels = context is not None and context.info_name in _ENDING_TUNNELS
    return ssh.resolve_hosts(cli.on, local=cli.agent(notes_version=False), options=options, ends_tunnels=ends_tunnels)


_ON_SEVERAL: Final = hosts_option("HOSTS", "run on other hosts over ssh: a comma-separated list, or all")
WEAVEMESH: Final = Program(
    name="weavemesh",
    find_hosts=_over_ssh,
    on_options={
        "one": hosts_option("HOST", "run on another host over ssh"),
        "several": _ON_SEVERAL,
        "all": _ON_SEVERAL,
    },
)
ROOT: Final = root_group(
    COMMANDS,
    common=COMMON_COMMANDS,
    description="An encrypted mesh network between hosts and their containers.",
    example="""\
host1# weavemesh up --init
host1# weavemesh invite
host2# weavemesh up --invitation …    # the line that host1 printed""",
)


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command line and return its exit status. If `argv` is None, use the arguments of this process."""
    return run(ROOT, WEAVEMESH, argv)
