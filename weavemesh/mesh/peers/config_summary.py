"""The configuration digest that each host publishes, so that `weavemesh status` can name the hosts that differ."""

import hashlib
from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

Token = Annotated[str, Meta(pattern=r"\A[a-z0-9-]{0,64}\Z")]


class ConfigSummary(Struct, frozen=True, kw_only=True):
    """A host's own claims about its configuration, not signed with the admin key."""

    admin_key: Token | None = None
    """The public admin key that the host trusts, if any."""
    revision: Annotated[int, Meta(ge=0)] = 0
    """The number of the applied mesh file revision, or 0 for none."""
    tag: Token = ""
    """A hash that identifies the applied revision."""
    is_empty: bool = True
    """Whether the applied revision is empty, or there is none."""
    has_conflict: bool = False
    """Whether the applied revision has replaced a concurrent one."""
    has_policies: bool = False
    """Whether any network policy applies on the host."""
    only_observes: bool = False
    """Whether the host runs with `--policy observe`."""
    has_local_policies: bool = False
    """Whether the host has network policies of its own, such as those of `policy apply`."""
    fingerprint: Token | None = None
    """A hash of the host's network policies, or empty while its kernel rejects them. None on Kubernetes nodes."""
    hosts_fingerprint: Token | None = None
    """The same hash for the policies for hosts, or empty if it has none. None if its release does not know them."""
    has_routes: bool = False
    """Whether the host has any route to a network outside the mesh."""
    routes: Token | None = None
    """A hash of the networks of these routes, or empty if there are none. None if the host does not say."""
    file_routes: Token = ""
    """The same hash for the routes of the mesh file alone."""
    file_has_dns: bool = False
    """Whether the mesh file has names or resolvers."""
    file_has_policies: bool | None = None
    """Whether the mesh file has policies. None if the host does not say."""

    def requires_key(self, *, is_node: bool) -> bool:
        """Return whether the host follows a mesh file whose policies a plain host without the admin key would lack."""
        if self.file_has_policies is None:
            # While 0.7.0 is adjacent, a host may not say where its policies come from. Those of a node are never the
            # file's. Then delete this branch, and let `file_has_policies` default to False.
            return self.admin_key is not None and not self.is_empty and self.has_policies and not is_node
        return self.admin_key is not None and self.file_has_policies


def networks_digest(networks: Iterable[str]) -> str:
    text = " ".join(sorted(networks))
    return text and hashlib.sha256(text.encode()).hexdigest()[:8]
