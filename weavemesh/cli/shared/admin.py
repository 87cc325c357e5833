"""Helpers for the mesh file commands: locating the admin key, and changing which key a host trusts."""

import os
import time
from pathlib import Path
from typing import Final

import click
from msgspec.structs import replace

from weavemesh.access.admin import requests
from weavemesh.access.admin.revision import Revision
from weavemesh.access.admin.trust import TrustFiles
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import print_note
from weavemesh.config import options_file
from weavemesh.config.last_start import last_options
from weavemesh.credentials.admin_key import PRIVATE_PREFIX, TrustAnchor
from weavemesh.credentials.cluster_secret import DEFAULT_FILE

KEY_VARIABLE: Final = "WEAVEMESH_ADMIN_KEY_FILE"
REVISION_CAP: Final = 10**14
"""Highest revision number that is accepted from a host as the basis for the next revision. Without this cap, a
malicious host could report a huge number and leave no room for later revisions. As a time, it lies in the year 5138.
"""
_KEY_FILE: Final = "admin.key"

key_option: Final = click.option(
    "--key",
    "key_file",
    metavar="FILE",
    envvar=KEY_VARIABLE,
    help="the private admin key (default: /var/lib/weavemesh-admin/admin.key or ~/.config/weavemesh/admin.key)",
    shell_complete=completion.FILES,
)


def clock_ms() -> int:
    """Return the Unix time in milliseconds, which numbers revisions."""
    return min(time.time_ns() // 1_000_000, REVISION_CAP)


def default_key_path(state_dir: Path) -> Path:
    """Return the default path of the private admin key.

    The key is kept outside the state directory, so that backups of that directory do not contain it.
    """
    return state_dir.with_name(f"{state_dir.name}-admin") / _KEY_FILE


def key_path(cli: Invocation, given: str | None) -> Path:
    """Return the path of the admin key: `given` if set, else an existing default file, else the path for a new key."""
    if given and PRIVATE_PREFIX in given.lower():
        remedy = "write it to a file that only you can read, and name that file"
        raise UserError("--key takes the path of a file, not the key itself", remedy=remedy, exit_status=2)
    if given:
        return Path(given)
    home = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "weavemesh", _KEY_FILE)
    places = [default_key_path(cli.state_dir()), home] if os.geteuid() == 0 else [home]
    return next(filter(os.path.lexists, places), places[0])


def key_advice(path: Path) -> str:
    return (
        f"the admin key, which signs the mesh file, is in {path}; backups leave it out, and it is safest on no host "
        "of the mesh, so move it to your laptop or to CI"
    )


def trust_files(cli: Invocation, *, state_dir: Path) -> TrustFiles:
    name = "WEAVEMESH_SECRET_FILE"
    secret_file = os.environ.get(name) or last_options(state_dir).secret_file or options_file.variables().get(name)
    return TrustFiles(state_dir, cli.run_dir, Path(secret_file or DEFAULT_FILE))


def change_trust(files: TrustFiles, request: requests.TrustRequest, *, agent: ApiClient) -> None:
    """Change which admin key this host trusts, through the agent or, if none is running, by writing the files directly.

    Raises UserError if the agent rejects the change or the files cannot be written.
    """
    try:
        for warning in agent.ask(requests.TRUST, request).sentences:
            print_note(printable(warning))
    except AgentNotRunning:
        with StateDirectory.open(files.state_dir) as folder:
            trust = files.read().trusting(TrustAnchor.parse(request.anchor) if request.anchor else None)
            files.write(replace(trust, protected_by="") if request.clear else trust)
            if request.clear:
                folder.remove(state_files.REVISION)
    files.copy_beside_secret()


def ask_state(agent: ApiClient, *, gateways: tuple[str, ...] = ()) -> requests.MeshFileState:
    """Return the state of the mesh file on the agent's host. Raises UserError if the request fails."""
    try:
        return agent.ask(requests.MESH_FILE, requests.MeshFileQuery(gateways=gateways))
    except AgentNotRunning as error:
        error.extend_remedy("; on a machine outside the mesh, name a host with --on instead")
        raise


def applied_revision(state: requests.MeshFileState) -> Revision | None:
    """Return the revision that a host has applied, or None if it has none.

    Raises UserError if the signature is invalid. The check is needed because `--on` can name an untrustworthy host.
    """
    revision = Revision.decode(state.signed)
    if state.signed and (revision is None or not revision.is_authentic()):
        raise UserError("the host's revision has an invalid signature", remedy="ask another host with --on")
    return revision
