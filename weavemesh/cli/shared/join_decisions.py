"""Decides which admin key and which options a host keeps when it uses an invitation. This module does no I/O."""

from weavemesh.access.admin.trust import Trust
from weavemesh.access.invitations.codes import INVITATION_REFUSED
from weavemesh.access.invitations.token import Grant
from weavemesh.base.errors import UserError
from weavemesh.config.options import KEPT, Options
from weavemesh.credentials.admin_key import TrustAnchor


def anchor_for_new_host(grant: Grant, *, named: TrustAnchor | None, is_retired: bool) -> TrustAnchor | None:
    """Return the trust anchor that `--admin` has `named` or that of the inviting host, whichever is newer.

    `is_retired` is True if the named key comes from the options file, and has since been replaced. It is then ignored.
    Returns None if there is no anchor. Raises UserError if the two anchors name different keys.
    """
    anchors = []
    if named is not None and not is_retired:
        anchors.append(named)
    if grant.admin:
        anchors.append(TrustAnchor.parse(grant.admin))
    if len({anchor.key for anchor in anchors}) > 1:
        raise UserError(
            "the inviting host trusts a different admin key from the one in --admin",
            remedy="if the key was replaced meanwhile, get a new line with `weavemesh invite`",
            code=INVITATION_REFUSED,
        )
    return max(anchors, default=None)


def anchor_for_member(trust: Trust, *, named: TrustAnchor | None) -> TrustAnchor | None:
    """Return the anchor that a member starts to trust when it runs an invitation's line again, or None for no change.

    The line may be old, so it never overrides what the operator has decided about keys on this host.
    """
    has_decided = trust.anchor is not None or bool(trust.retired)
    return None if has_decided else named


def options_to_save(given: Options) -> Options:
    """Return the `given` options that no other file keeps for the next start."""
    return given.without(KEPT).without(["route", "admin"])
