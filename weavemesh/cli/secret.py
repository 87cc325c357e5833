"""Create the cluster secret, show its fingerprint, or replace it.

It never prints an existing secret. `weavemesh.credentials.accepted_secrets` explains how a secret is replaced.

Group: setup
"""

import argparse
import os
from pathlib import Path

from weavemesh.api.client import AgentNotRunning
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.output import agent_of, print_json, print_sentences, state_dir
from weavemesh.config.kept import last_options
from weavemesh.control.requests import RELOAD_SECRETS
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ClusterSecret


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh secret --write && weavemesh secret fingerprint",
        more="A host needs the cluster secret to join the mesh. All hosts have the same one. `rotate` replaces it "
        "while the mesh runs: it creates a second secret, and both are accepted. Copy its file to all hosts, and run "
        "`rotate` there, too. When `weavemesh status` says that all hosts accept it, run `rotate --forget` on each "
        "host.",
    )
    command.add_argument("action", nargs="?", choices=("new", "fingerprint", "rotate"), default="new")
    command.add_argument(
        "--write",
        nargs="?",
        const="",
        metavar="FILE",
        help="write the secret to a file that only root can read (default: /etc/weavemesh/secret)",
    )
    command.add_argument("--force", action="store_true", help="replace an existing file")
    command.add_argument("--secret-file", metavar="FILE", help="fingerprint, rotate: the file with the secret")
    command.add_argument("--forget", action="store_true", help="rotate: accept only the new secret")
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    if arguments.action == "rotate":
        return _rotate(arguments)
    if arguments.forget:
        raise UserError("--forget is for 'secret rotate'", remedy="leave it out", exit_status=2)
    if arguments.action == "fingerprint":
        return _fingerprint(arguments)
    if arguments.secret_file is not None:
        raise UserError("--secret-file is for 'secret fingerprint'", remedy="use --write FILE", exit_status=2)
    new = ClusterSecret.generate()
    if arguments.write is None:
        if arguments.json:
            print_json({"secret": new.text()})
        else:
            print(new.text())
        return 0
    path = Path(arguments.write) if arguments.write else DEFAULT_FILE
    new.write(path, force=arguments.force)
    sentence = f"the new cluster secret is in {path} (fingerprint {new.fingerprint()}); copy this file to all hosts"
    print_sentences([sentence], as_json=arguments.json)
    return 0


def _file(arguments: argparse.Namespace) -> Path:
    """The given file, or else the one that the agent uses."""
    given = arguments.secret_file or os.environ.get("WEAVEMESH_SECRET_FILE")
    return Path(given or last_options(state_dir(arguments)).secret_file or DEFAULT_FILE)


def _rotate(arguments: argparse.Namespace) -> int:
    from weavemesh.credentials import accepted_secrets  # not at the top: it loads cryptography

    if arguments.write is not None:
        raise UserError("'secret rotate' takes no --write", remedy="leave out --write", exit_status=2)
    path = _file(arguments)
    if "WEAVEMESH_POD_NAMESPACE" in os.environ:
        raise UserError(
            "on Kubernetes the cluster secret is in the Secret `weavemesh`",
            remedy="change it as described in docs/guides/cluster-secret.md",
        )
    sentences = [accepted_secrets.end_rotation(path) if arguments.forget else accepted_secrets.begin_rotation(path)[0]]
    try:
        sentences += agent_of(arguments).ask(RELOAD_SECRETS).sentences
    except AgentNotRunning:
        sentences.append("no agent runs here; the next one will use this")
    print_sentences(sentences, as_json=arguments.json)
    return 0


def _fingerprint(arguments: argparse.Namespace) -> int:
    if arguments.write is not None:
        raise UserError("'secret fingerprint' writes nothing", remedy="leave out --write", exit_status=2)
    environment = dict(os.environ) if arguments.secret_file is None else {}
    path = _file(arguments)
    fingerprint = ClusterSecret.load(path, environment=environment, force=True).fingerprint()
    if arguments.json:
        print_json({"fingerprint": fingerprint})
    else:
        print(fingerprint)
    return 0
