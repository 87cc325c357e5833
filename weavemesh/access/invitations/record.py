"""Decides whether an invitation still admits a host. This module does no I/O."""

from collections.abc import Mapping

from msgspec import Struct

from weavemesh.access.invitations.token import Invitation, Refusal


class Record(Struct, frozen=True, kw_only=True):
    """What the inviting host stores about an invitation."""

    invitation: Invitation
    uses: int
    expires_at: float
    """The expiry time, as a Unix timestamp."""
    guests: Mapping[str, str] = {}
    """Maps the peer name of each host that has redeemed the invitation to its IP address. Such a host may repeat its
    request, in case the response was lost.
    """
    is_revoked: bool = False
    is_outdated: bool = False
    """True if the cluster secret has changed since the invitation was created.

    `is_revoked` is then set too.
    """
    port: int | None = None
    """This host's port when the invitation was created, if that was recorded."""

    def refusal(self, guest: str | None, *, now: float, fingerprints: tuple[str, ...]) -> Refusal | None:
        """Return why `guest` is refused, or None if it may have the secret. A `guest` of None is any new host.

        `now` is a Unix timestamp, and `fingerprints` are those of the cluster secrets that this host accepts.
        """
        if self.is_outdated:
            return "secret-changed"
        if self.is_revoked:
            return "revoked"
        if now >= self.expires_at:
            return "expired"
        if fingerprints != (self.invitation.fingerprint,):
            return "secret-changed"
        return "used" if len(self.guests) >= self.uses and guest not in self.guests else None
