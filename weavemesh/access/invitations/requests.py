"""API requests for invitations. The agent writes each change to disk before it responds."""

from collections.abc import Collection
from typing import Annotated, Final

from msgspec import Meta, Struct

from weavemesh.base.formatting import abridged
from weavemesh.base.request import Changed, Request

USES_MAX: Final = 1000
DAYS_MAX: Final = 30
LISTED_MAX: Final = 10
"""Maximum number of invitations in the text status, and of addresses listed under one invitation. JSON has no limit."""


class InviteRequest(Struct, frozen=True, kw_only=True):
    """Create an invitation."""

    uses: Annotated[int, Meta(ge=1, le=USES_MAX)]
    expires_s: Annotated[int, Meta(ge=1, le=DAYS_MAX * 86400)]
    endpoint: str | None = None
    """The address at which the new host should contact this host. None selects this host's known addresses."""


class Invited(Struct, frozen=True, kw_only=True):
    """A newly created invitation."""

    id: str
    """The invitation's ID, as accepted by `--revoke`."""
    invitation: str
    """The invitation token, which must be kept secret."""
    options: tuple[str, ...]
    """Additional options that the new host should pass to `weavemesh up`."""
    notes: tuple[str, ...]
    """Warnings about why the new host might not reach this host, and about policies that it will not receive."""


class InvitationStatus(Struct, frozen=True, kw_only=True):
    """An invitation that was created on this host."""

    id: str
    """The invitation's ID, as accepted by `--revoke`."""
    state: str
    """The invitation's state: `open`, `used`, `expired`, `revoked` or `secret-changed`."""
    uses: int
    """The total number of hosts that may join with the invitation."""
    expires_at: float
    """The expiry time, as a Unix timestamp."""
    used_from: tuple[str, ...]
    """The address of each host that has used the invitation."""


def describe_use(addresses: Collection[str]) -> str:
    """Say from where an invitation was used. Hosts behind one NAT have the same address, which is named once.

    >>> describe_use(["192.0.2.7"]), describe_use(["192.0.2.7", "192.0.2.7"])
    ('was used from 192.0.2.7', 'was used 2 times from 192.0.2.7')
    """
    distinct = [*dict.fromkeys(addresses)]
    times = f" {len(addresses)} times" if len(distinct) < len(addresses) else ""
    rest = ", which `status --json` lists" if distinct[LISTED_MAX:] else ""
    return f"was used{times} from {abridged(distinct, at_most=LISTED_MAX)}{rest}"


class RevokeRequest(Struct, frozen=True, kw_only=True):
    """Revoke one invitation, or all invitations."""

    id: str = ""
    """The ID of the invitation to revoke. If empty, all invitations are revoked."""


INVITE = Request("POST", "/v1/invitations/add", InviteRequest, Invited)
REVOKE = Request("POST", "/v1/invitations/revoke", RevokeRequest, Changed)
