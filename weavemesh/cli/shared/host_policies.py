"""Keeps `weavemesh apply` from signing a policy for a host whose release would ignore it.

While 0.7.0 is adjacent, a host may not know such policies. Then delete this module.
"""

from weavemesh.access.admin.revision import Content
from weavemesh.base.errors import UserError
from weavemesh.operations.status import config_drift
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.report import StatusReport
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies


def refuse_unenforced(before: Content, after: Content, *, report: StatusReport) -> None:
    """Raise UserError if the change selects such a host for the first time.

    A host that was selected before does not count, so that one late joiner cannot hold up all changes.
    """
    old, new = _policies(before), _policies(after)
    outdated = config_drift.ignoring_host_policies(config_drift.members(report))
    if hosts := [peer for peer in outdated if new.protecting(peer.name) and not old.protecting(peer.name)]:
        raise UserError(
            f"the policy {new.protecting(hosts[0].name)[0].name} would not protect {join_display_names(hosts)}, "
            "whose release ignores policies for hosts",
            remedy="upgrade weavemesh there first, or select only the upgraded hosts, each with `for: host:NAME`",
        )


def _policies(content: Content) -> Policies:
    documents = content.host_policies.values()
    return Policies(tuple(policy for document in documents for policy in read(document, is_mesh_file=True)))
