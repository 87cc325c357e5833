"""`weavemesh admin` creates, shows or replaces the key that signs the mesh file."""

import os
import shlex
import time
from functools import partial
from pathlib import Path
from typing import Final

import click

from weavemesh.access.admin import requests
from weavemesh.access.admin.revision import Revision
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.base import reserve
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.node_remedies import GIVE_ADMIN_KEY
from weavemesh.base.state_directory import set_aside
from weavemesh.cli.shared import admin as shared
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.confirmation import confirm
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.remote_program import command_words, output_of, run_on_each
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Output, Result, plain, sentences
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status.config_drift import difference, members
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS, STATUS_AFTER_CHANGE

REVISION_TIMEOUT_S: Final = 10.0
"""Maximum time that `admin trust` waits for a revision signed by the new key to arrive from another host."""
_POLL_S: Final = 0.2


@click.group(cls=Group)
def admin() -> None:
    """Create, show or replace the key that signs the mesh file.

    Key changes are never propagated through the mesh, so a compromised host cannot change the key that other hosts
    trust.
    """


@admin.command(example="admin create", on="one")
@shared.key_option
@click.option("--replace", is_flag=True, help="replace a key that is lost or has leaked")
@click.option("--yes", is_flag=True, help="go on even though other hosts may have a newer mesh file")
@click.pass_obj
def create(cli: Invocation, *, key_file: str | None, replace: bool, yes: bool) -> Result:
    """Create an admin key on this machine and make one host trust it.

    The new key signs that host's current mesh file. Run the printed command to make all other hosts trust the key.
    """
    agent, path = cli.single_agent(), shared.key_path(cli, key_file)
    state, report = shared.ask_state(agent), agent.ask(STATUS, BRIEF)
    if any(peer.ourselves and peer.node for peer in report.peers):
        raise UserError("a Kubernetes node cannot create an admin key", remedy="run this on a plain host of the mesh")
    if not replace and any(peer.config and peer.config.admin_key for peer in members(report)):
        raise UserError("this mesh already has an admin key", remedy="if it is lost or has leaked, add --replace")
    if state.is_lost:
        raise UserError(
            "this host has lost the mesh file, so a new key would remove its policies and routes",
            remedy="use a host that has it; if none has, run `weavemesh --on all admin forget --clear` first",
        )
    if report.ipam.ring_id is None:
        raise UserError("this host has not joined a mesh yet", remedy="see `weavemesh status`")
    before, key = shared.applied_revision(state), AdminKey.generate()
    if replace and not yes and (others := _possibly_newer(report)):
        confirm([f"a newer mesh file may apply on {join_display_names(others)}, and this host's would replace it"])
    revision = Revision.first(key)
    if before is not None and before.number > 1:
        # A new key starts afresh if a leaked key or a wrong clock has used numbers that lie in the future.
        number = before.number + 1 if before.number < shared.clock_ms() else 2
        revision = Revision.sign(key, before.content(), number=number, ring_id=report.ipam.ring_id, parent=before)
    if replace:
        _replace_key(cli, key, path=path)
    else:
        key.write(path)
    print_note(
        shared.key_advice(path) if cli.hosts is None else f"the admin key is in {path}; keep a copy in a safe place"
    )

    anchor = str(TrustAnchor(key.public, revision.number))
    if cli.hosts is None:
        shared.change_trust(
            shared.trust_files(cli, state_dir=cli.state_dir()), requests.TrustRequest(anchor=anchor), agent=agent
        )
    else:
        output_of(cli.hosts.listed[0], ["admin", "trust", anchor])
    for sentence in agent.ask(requests.SUBMIT, requests.SubmitRequest(signed=revision.encode())).sentences:
        print_note(f"warning: {printable(sentence)}")
    if replace:
        print_note("the new key has signed the current mesh file; if the old one has leaked, apply your own file again")
    if any(peer.node for peer in members(report)):
        print_note(f"for a Kubernetes cluster, {GIVE_ADMIN_KEY}")
    print_note("run this to give the key to all other hosts; `weavemesh status` names those that lack it")
    line = shlex.join(["weavemesh", "--on", ",".join(dict.fromkeys([*cli.on, "all"])), "admin", "trust", anchor])
    return plain(requests.Trusted(admin=anchor, key_file=str(path)), [line])


def _replace_key(cli: Invocation, key: AdminKey, *, path: Path) -> None:
    """Write the new key to `path`, and keep the previous key in a file next to it.

    Raises UserError if the write fails, in which case the previous key stays in place.
    """
    write = partial(key.write, path)
    if os.geteuid() == 0:
        otherwise = "or name a file on another disk with --key; `weavemesh --on all admin forget` ends the old key now"
        write = partial(reserve.write_with_reserve, write, state_dir=cli.state_dir(), otherwise=otherwise)
    former = None if AdminKey.load(path) is None else set_aside(path, ".old")
    try:
        write()
    except UserError:
        if former is not None:
            former.rename(path)
        raise
    if former is not None:
        print_note(f"the former key is now in {former}")


def _possibly_newer(report: StatusReport) -> list[PeerStatus]:
    """Return the hosts that report a newer mesh file than this host's, or that are unreachable and might have one."""
    hosts = members(report)
    own = next((peer.config for peer in hosts if peer.ourselves and peer.config), ConfigSummary())
    return [
        peer
        for peer in hosts
        if peer.config and peer.config.admin_key
        if not peer.reachable or (peer.config.revision > 1 and difference(own, peer.config) in ("ahead", "other-key"))
    ]


@admin.command(example="admin show", on="all")
@click.pass_obj
def show(cli: Invocation) -> Output:
    """Print the public admin key that this host trusts.

    The output includes the revision, as `--admin` and `admin trust` expect.
    """

    def ask(agent: ApiClient) -> Result:
        state = shared.ask_state(agent)
        if state.admin_key is None:
            raise UserError(
                "this host trusts no admin key",
                remedy="`weavemesh status` says if others do; if none does, run `weavemesh admin create`",
            )
        anchor = printable(str(TrustAnchor(state.admin_key, max(state.revision_min, 1))))
        return plain(requests.Trusted(admin=anchor), [anchor])

    return cli.ask(ask)


@admin.command(example="admin trust wma1-…@2 --on all", on="all")
@click.argument("key", metavar="KEY[@REVISION]", help="what `admin create` or `admin show` has printed")
@click.pass_obj
def trust(cli: Invocation, key: str) -> Output:
    """Trust a public admin key, replacing any previous one.

    Until this host receives a revision signed with the new key, it enforces the old revision and starts no containers.
    The agent need not be running.
    """
    anchor = TrustAnchor.parse(key)
    if cli.hosts is not None:
        return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
    _change(cli, requests.TrustRequest(anchor=str(anchor)))
    try:
        number = _await_revision(cli.agent(), anchor)
    except AgentNotRunning:
        return sentences(["this host trusts the key; no agent runs here, and the next one will use it"])
    if number is None:
        wanted = cli.agent().ask(requests.MESH_FILE).revision_min
        return sentences([f"this host trusts the key, and starts no containers until it has revision {wanted}"])
    return sentences([f"this host trusts the key, and has revision {number}"])


@admin.command(example="admin forget --clear", on="several")
@click.option("--clear", is_flag=True, help="also remove the policies and routes of the mesh file from this host")
@click.pass_obj
def forget(cli: Invocation, *, clear: bool) -> Output:
    """Stop trusting the admin key.

    The mesh file stays in effect unless you pass --clear.
    """
    if cli.hosts is not None:
        return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
    _change(cli, requests.TrustRequest(anchor=None, clear=clear))
    rest = "and has no mesh file" if clear else "but keeps what the mesh file gave it; --clear removes that"
    return sentences([f"this host trusts no admin key, {rest}"])


def _change(cli: Invocation, request: requests.TrustRequest) -> None:
    refuse_in_pod("admin trust" if request.anchor else "admin forget")
    if os.geteuid() != 0:
        raise UserError("only root can change the trusted key", remedy="try: sudo weavemesh …")
    shared.change_trust(shared.trust_files(cli, state_dir=cli.state_dir()), request, agent=cli.agent())


def _await_revision(agent: ApiClient, anchor: TrustAnchor) -> int | None:
    """Wait for this host to apply a revision that satisfies `anchor`, and return its number.

    Returns None on timeout, or if no reachable host has such a revision.
    """
    deadline = time.monotonic() + REVISION_TIMEOUT_S
    while True:
        peers = [peer for peer in members(agent.ask(STATUS_AFTER_CHANGE, BRIEF)) if peer.reachable]
        claims = {
            peer.ourselves: peer.config.revision
            for peer in peers
            if peer.config and peer.config.admin_key == anchor.key and peer.config.revision >= anchor.revision
        }
        if True in claims or not claims or time.monotonic() > deadline:
            return claims.get(True)
        time.sleep(_POLL_S)
