"""Problem codes for invitations."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

INVITATION_REFUSED = Code(
    name="invitation-refused",
    severity="fault",
    meaning="This host cannot join with this invitation. Nothing was changed.",
    cause="It is mistyped, used, expired, revoked, or for another mesh. `weavemesh status --details` on the inviting "
    "host lists the invitations and where they were used.",
    remedy="Run `weavemesh invite` again. If a stranger used the invitation, remove their host with `weavemesh expel "
    "NAME`.",
    node_note=node.INSTEAD["expel"],
    node_help="run `weavemesh invite` again; if a stranger used the invitation, rotate the secret, as "
    "docs/guides/secrets.md describes",
)
