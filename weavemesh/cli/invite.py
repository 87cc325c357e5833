"""`weavemesh invite` prints a command that lets a new host join the mesh."""

import os
import shlex
from http.client import HTTPException
from urllib.request import urlopen

import click
from msgspec.structs import replace

from weavemesh.access.invitations import requests
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration, parse_duration, printable
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Output, plain, sentences

_RELEASE_KEY = "/etc/weavemesh/release-key"
"""File in which `install.sh` records the key that signed the installed release."""
_PROBE_TIMEOUT_S = 3.0
_PROBE_BYTES_MAX = 4096


def _duration_s(text: str) -> int:
    seconds = parse_duration(text)
    if not 0 < seconds <= requests.DAYS_MAX * 86400:
        raise click.BadParameter(f"write a time of up to {requests.DAYS_MAX}d, like 90s, 10m, 12h or 7d")
    return seconds


@click.command(cls=Command, example="invite --uses 20 --expires 1d", on="one")
@click.option("--uses", type=click.IntRange(1, requests.USES_MAX), metavar="N", help="hosts that can join (default: 1)")
@click.option("--expires", type=_duration_s, metavar="TIME", help="how long it is valid, up to 30d (default: 1h)")
@click.option("--endpoint", metavar="HOST[:PORT]", help="where the new host reaches this one (default: its addresses)")
@click.option("--ephemeral", is_flag=True, help="print a line for hosts that are removed once they have fallen silent")
@click.option("--install", metavar="URL", help="print a line that also installs this release, and starts it at boot")
@click.option(
    "--unsigned", is_flag=True, help="with --install: the release has no signature (default: look at the URL)"
)
@click.option(
    "--revoke", is_flag=False, flag_value="", metavar="[ID]", help="revoke one invitation of this host, or all"
)
@click.pass_obj
def invite(
    cli: Invocation,
    *,
    uses: int | None,
    expires: int | None,
    endpoint: str | None,
    ephemeral: bool,
    install: str | None,
    unsigned: bool,
    revoke: str | None,
) -> Output:
    """Print a command that lets a new host join the mesh.

    Anyone who uses the invitation receives the cluster secret and becomes a full member. The new host must be able to
    reach this one.
    """
    if unsigned and not install:
        raise UserError("--unsigned requires --install", remedy="leave it out", exit_status=2)
    if revoke is not None:
        if uses or expires or endpoint or ephemeral or install:
            raise UserError("--revoke takes no other options", remedy="leave them out", exit_status=2)
        notes = [] if revoke else ["invitations of other hosts stay open; run `weavemesh --on HOST invite --revoke`"]
        revocation = requests.RevokeRequest(id=revoke)
        return cli.ask(lambda agent: sentences(agent.ask(requests.REVOKE, revocation).sentences, notes=notes))
    request = requests.InviteRequest(uses=uses or 1, expires_s=expires or 3600, endpoint=endpoint)
    invited = cli.single_agent().ask(requests.INVITE, request)
    if ephemeral:
        # The option is only in the printed line, so that the new host's operator sees it, and decides.
        invited = replace(invited, options=(*invited.options, "--ephemeral"))
    program = "weavemesh up"
    if install:
        address = "--" if _knows_its_url(install) else shlex.quote(install)
        program = f"curl -fsSL {shlex.quote(install.rstrip('/') + '/install.sh')} | sh -s {address}"
        program += " --unsigned" if unsigned or _accepts_unsigned(install) else ""
    line = f"{program} {shlex.join(map(printable, ('--invitation', invited.invitation, *invited.options)))}"
    hosts = "one new host" if request.uses == 1 else f"up to {request.uses} new hosts"
    print_note(f"run this on {hosts} within {duration(request.expires_s)}; whoever uses it becomes a full member")
    for note in invited.notes:
        print_note(printable(note))
    return plain(invited, [line])


def _knows_its_url(release: str) -> bool:
    """Return whether the release at this URL has the URL built in, so that its install.sh needs no URL argument."""
    return _fetch(release, "URL") == f"{release.rstrip('/')}\n".encode(errors="replace")


def _accepts_unsigned(release: str) -> bool:
    """Return whether the printed install command needs `--unsigned`. Prints a note if the release is unsigned."""
    if _fetch(release, "UNSIGNED") is None or _fetch(release, "SHA256SUMS.asc") is not None:
        return False
    if os.path.exists(_RELEASE_KEY):
        print_note("warning: that release is unsigned, unlike this host's, so the line needs `invite --unsigned`")
        return False
    print_note("that release is unsigned, so its origin cannot be verified; the line accepts it with --unsigned")
    return True


def _fetch(release: str, name: str) -> bytes | None:
    """Download the file `name` from the URL `release`, up to a small size limit. Return None if the download fails."""
    try:
        with urlopen(f"{release.rstrip('/')}/{name}", timeout=_PROBE_TIMEOUT_S) as response:
            return bytes(response.read(_PROBE_BYTES_MAX))
    except (OSError, ValueError, HTTPException):
        return None
