"""`weavemesh secret` creates the cluster secret, shows its fingerprint, or rotates it.

It never prints an existing secret. `weavemesh.credentials.accepted_secrets` explains how rotation works.
"""

import os
from functools import partial
from pathlib import Path
from typing import Final

import click

from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.base import reserve
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.result import Result, plain, sentences
from weavemesh.config.last_start import last_options
from weavemesh.credentials import accepted_secrets
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, NEXT, ClusterSecret
from weavemesh.mesh.control.requests import RELOAD_SECRETS

_DISK_FULL_ADVICE: Final = "until then, `weavemesh down` cuts this host off from all that have the old secret"


@click.command(cls=Command, example="secret --write && weavemesh secret fingerprint")
@click.argument("action", type=click.Choice(["new", "fingerprint", "rotate"]), default="new")
@click.option(
    "--write",
    is_flag=False,
    flag_value="",
    metavar="[FILE]",
    help="write the secret to a file that only root can read (default: /etc/weavemesh/secret)",
    shell_complete=completion.FILES,
)
@click.option("--force", is_flag=True, help="replace an existing file")
@click.option(
    "--secret-file",
    metavar="FILE",
    help="fingerprint, rotate: the file with the secret",
    shell_complete=completion.FILES,
)
@click.option("--forget", is_flag=True, help="rotate: accept only the new secret")
@click.option("--stdin", is_flag=True, help="rotate: read the new secret from standard input")
@click.pass_obj
def secret(
    cli: Invocation, *, action: str, write: str | None, force: bool, secret_file: str | None, forget: bool, stdin: bool
) -> Result:
    """Create the cluster secret, show its fingerprint, or rotate it.

    A host needs the cluster secret to join the mesh.

    `rotate` adds a second secret to the running mesh. Copy its file to all other hosts, and run `secret rotate` there.
    Once `weavemesh status` reports that all accept it, run `secret rotate --forget` everywhere.
    """
    if forget and action != "rotate":
        raise UserError("--forget works only with 'secret rotate'", remedy="leave it out", exit_status=2)
    if stdin and (forget or action != "rotate"):
        raise UserError(
            "--stdin works only with the first step of 'secret rotate'", remedy="leave it out", exit_status=2
        )
    if action == "new":
        if secret_file is not None:
            raise UserError(
                "--secret-file works only with 'secret fingerprint'", remedy="use --write FILE", exit_status=2
            )
        return _new(cli, write, force=force)
    if write is not None:
        raise UserError(f"'secret {action}' takes no --write", remedy="leave out --write", exit_status=2)
    given = secret_file or os.environ.get("WEAVEMESH_SECRET_FILE")
    path = Path(given or last_options(cli.state_dir()).secret_file or DEFAULT_FILE)
    if action == "rotate":
        return _rotate(cli.agent(), path, state_dir=cli.state_dir(), forget=forget, stdin=stdin)
    environment = dict(os.environ) if secret_file is None else {}
    fingerprint = ClusterSecret.load(path, environment=environment, force=True).fingerprint()
    return plain({"fingerprint": fingerprint}, [fingerprint])


def _new(cli: Invocation, write: str | None, *, force: bool) -> Result:
    new = ClusterSecret.generate()
    if write is None:
        return plain({"secret": new.text()}, [new.text()])
    if not write:
        refuse_in_pod("secret --write")
    path = Path(write) if write else DEFAULT_FILE
    if force or not os.path.lexists(path):
        accepted_secrets.drop_next(path)
    if force and os.geteuid() == 0:
        reserve.write_with_reserve(
            partial(new.write, path, force=True), state_dir=cli.state_dir(), otherwise=_DISK_FULL_ADVICE
        )
    else:
        new.write(path, force=force)
    sentence = f"the new cluster secret is in {path} (fingerprint {new.fingerprint()}); copy this file to all hosts"
    return sentences([sentence])


def _rotate(agent: ApiClient, path: Path, *, state_dir: Path, forget: bool, stdin: bool) -> Result:
    if "WEAVEMESH_POD_NAMESPACE" in os.environ:
        raise UserError(
            "on Kubernetes the cluster secret is in the Secret `weavemesh`",
            remedy="change it as described in docs/guides/secrets.md",
        )
    accepted_secrets.drop_leftover(path, state_dir=state_dir)
    given = ClusterSecret.from_standard_input() if stdin and path.exists() else None

    def change_files() -> str:
        if given is not None:
            given.write(accepted_secrets.beside(path, NEXT), force=True)
        return accepted_secrets.end_rotation(path) if forget else accepted_secrets.begin_rotation(path)[0]

    done = reserve.write_with_reserve(change_files, state_dir=state_dir, otherwise=_DISK_FULL_ADVICE)
    # As a side effect, `drop_leftover` records which old secret the new secret in the `.next` file is meant to replace.
    # Call it again now that the files have changed, in case no agent is running to record this.
    accepted_secrets.drop_leftover(path, state_dir=state_dir)
    try:
        return sentences([done, *agent.ask(RELOAD_SECRETS).sentences])
    except AgentNotRunning:
        return sentences([done, "no agent runs here; the next one will use this"])
