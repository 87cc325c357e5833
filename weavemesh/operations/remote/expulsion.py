"""Expels a host by giving all other hosts a new cluster secret over ssh. Every step is safe to repeat."""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.private_file import read_private, write_private
from weavemesh.containers.ipam.requests import REMOVE, RemoveRequest
from weavemesh.credentials.accepted_secrets import beside
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret
from weavemesh.mesh.control.requests import SECRET_SOURCE
from weavemesh.operations.remote.expulsion_plan import NewSecret, choose_secret, is_accepted, is_excluded
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.remote.messages import Output
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS, STATUS_AFTER_CHANGE

JOURNAL: Final = ".expel"
"""Suffix of the file that holds the new secret while a host is being expelled, so that an interrupted run can resume.
The file is stored next to the secret file, and is deleted once all hosts have switched.
"""
PROPAGATION_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.2
_JOURNAL_BYTES_MAX: Final = 1 << 20
_RETRY_REMEDY: Final = "fix that and run the same command again; until then, the expelled host may still be a member"


class Member(NamedTuple):
    """The status report and secret file path of a host that gets a new secret when another host is expelled."""

    report: StatusReport
    secret_file: str


class _Journal(Struct, frozen=True):
    """The stored form of a `NewSecret`."""

    secret: str
    recipients: frozenset[str]


def examine(agent: ApiClient) -> Member:
    """Check that a host can accept a new secret, and return its details.

    Raises UserError if it is a Kubernetes node, or takes its secret from the environment.
    """
    report = agent.ask(STATUS)
    if any(peer.node for peer in report.peers if peer.ourselves):
        raise UserError(
            "on Kubernetes, a node that reaches the API server gets each new secret",
            remedy="follow docs/guides/secrets.md instead",
        )
    source = agent.ask(SECRET_SOURCE)
    if source.file is None:
        raise UserError(f"the agent has its secret from {ENVIRONMENT}", remedy="restart it with the secret in a file")
    return Member(report, source.file)


def expel(expelled: PeerStatus, *, members: Mapping[TargetHost, Member], local: TargetHost, run_dir: Path) -> None:
    """Rotate the secret on all `members`, including the local host, and declare the expelled host removed.

    Raises UserError if a step fails on any host.
    """
    hosts = Hosts(list(members))
    journal = beside(Path(members[local].secret_file), JOURNAL)
    recipients = frozenset(member.report.agent.name for member in members.values())
    # A secret in an existing `secret.next` file is never reused, because the expelled host may know it.
    fresh = NewSecret(ClusterSecret.generate(), recipients)
    new = choose_secret(fresh, unfinished=_read_journal(journal), expelled=expelled)
    _write_journal(journal, new)

    def rotate(host: TargetHost, option: str, given: str = "") -> None:
        outputs: list[Output] = []
        path_options = [
            f"--secret-file={members[host].secret_file}",
            *([f"--run-dir={run_dir}"] if host is local else []),
        ]
        if host.run(["secret", "rotate", option, *path_options], outputs.append, stdin=given):
            stderr = b"".join(output.notes for output in outputs).decode(errors="replace").strip()
            raise UserError(printable(stderr), remedy="")

    def await_acceptance(host: TargetHost) -> None:
        _wait(host, partial(is_accepted, new), failure="it has not heard that all others accept the new secret")

    def await_exclusion(host: TargetHost) -> None:
        """Wait until the host uses only the new secret and has dropped the expelled host.

        Only a running agent can confirm this, because a stopped agent leaves its tunnels in the kernel.
        """
        _wait(host, partial(is_excluded, new, expelled=expelled), failure="it still admits the expelled host")

    _on_all(hosts, lambda host: rotate(host, "--stdin", new.secret.text()))
    _on_all(hosts, await_acceptance)
    _on_all(hosts, lambda host: rotate(host, "--forget"))
    _on_all(hosts, await_exclusion)
    journal.unlink(missing_ok=True)
    local.agent.ask(REMOVE, RemoveRequest(peer=expelled.name))


def _read_journal(path: Path) -> NewSecret | None:
    """Return the secret of an interrupted run, or None if there is no usable journal."""
    content = read_private(path, what="the new cluster secret", bytes_max=_JOURNAL_BYTES_MAX)
    try:
        journal = msgspec.json.decode(content or b"", type=_Journal)
        return NewSecret(ClusterSecret.parse(journal.secret), journal.recipients)
    except (msgspec.DecodeError, UnicodeDecodeError, UserError):
        return None


def _write_journal(path: Path, new: NewSecret) -> None:
    try:
        write_private(path, msgspec.json.encode(_Journal(new.secret.text(), new.recipients)), overwrite=True)
    except UserError as error:
        if not error.is_disk_full:
            raise
        # The disk is full, so the journal cannot be updated. Remove it, because it might not list all hosts that
        # receive the secret. If this run is interrupted, the next one generates a new secret.
        path.unlink(missing_ok=True)


def _on_all(hosts: Hosts, act: Callable[[TargetHost], None]) -> None:
    if failures := [f"{printable(host.name)}: {error.sentence}" for host, error in hosts.answers(act) if error]:
        raise UserError("; ".join(sorted(failures)), remedy=_RETRY_REMEDY)


def _wait(host: TargetHost, condition: Callable[[Sequence[PeerStatus]], bool], *, failure: str) -> None:
    deadline = time.monotonic() + PROPAGATION_TIMEOUT_S
    while not condition(host.agent.ask(STATUS_AFTER_CHANGE, BRIEF).peers):
        if time.monotonic() > deadline:
            raise UserError(failure, remedy=_RETRY_REMEDY)
        time.sleep(POLL_S)
