"""Redeems an invitation before `weavemesh up` starts the agent, and stores the secret, admin key and options."""

import os
from ipaddress import ip_network
from typing import NamedTuple

from msgspec.structs import replace

from weavemesh.access.admin.requests import TrustRequest
from weavemesh.access.admin.trust import TrustFiles
from weavemesh.access.invitations.codes import INVITATION_REFUSED
from weavemesh.access.invitations.guest import redeem
from weavemesh.access.invitations.token import Grant, Invitation
from weavemesh.access.routes import saved as saved_routes
from weavemesh.access.routes.requests import ADD_ROUTE, LIST_ROUTES, AddRouteRequest
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import make_directory
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import overlap
from weavemesh.cli.shared import join_decisions
from weavemesh.cli.shared.admin import change_trust
from weavemesh.cli.shared.render import print_note
from weavemesh.config import first_join, stored
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.options import Options, merge, variable
from weavemesh.config.start_checks import MeshRanges
from weavemesh.credentials.accepted_secrets import drop_next
from weavemesh.credentials.admin_key import TrustAnchor
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret
from weavemesh.mesh.control.transport.proxy import ProxyClient


class Join(NamedTuple):
    """The operation of joining a mesh with an invitation."""

    config: AgentConfig
    given: Options
    """Options that were given together with the invitation."""

    def run(self, invitation: Invitation, written: Options) -> Options:
        """Fetch and store the cluster secret, and return the options with which to start the agent.

        The result combines the options that the user gave (`written`) with the mesh's address ranges, and lists the
        inviting host as a target.
        """
        config, existing = self.config, existing_secret(self.config)
        # Remove the routes and the admin key from the options. They are saved separately, as if the user had run `route
        # add` and `admin trust`.
        written = replace(written, route=None, admin=None)
        os.environ.pop(variable("route"), None)
        if existing is not None and existing.fingerprint() != invitation.fingerprint:
            place = ENVIRONMENT if ENVIRONMENT in os.environ else config.secret_file
            raise UserError(
                f"the invitation belongs to a different mesh from the cluster secret in {place}",
                remedy="if that secret is only outdated, run `weavemesh stop` and remove it; to change meshes, also "
                "run `weavemesh reset`",
                code=INVITATION_REFUSED,
            )
        if existing is not None and config.targets and MeshRanges.stored(config.state_dir) is not None:
            print_note("this host is already a member, so the invitation is not used")
            trust = TrustFiles.of(config).read()
            self._persist(join_decisions.anchor_for_member(trust, named=config.admin))
            return written
        proxy = ProxyClient.of(config.proxy, dict(os.environ), run_dir=config.run_dir)
        target, grant = redeem(invitation, run_dir=config.run_dir, proxy=proxy)
        secret = existing or ClusterSecret.parse(grant.secret, force=config.force_weak_secret)
        if secret.fingerprint() != invitation.fingerprint:
            sentence = f"{target} has sent the secret of another mesh, so somebody else may know the invitation"
            raise UserError(sentence, remedy="revoke it, and get a new one", code=INVITATION_REFUSED)
        if existing is None:
            # A copy of the admin key goes into the secret's directory.
            make_directory(config.secret_file.parent, mode=0o755)
        # Write the secret last, because it makes this host a member. An interruption then cannot leave the host a
        # member that lacks its admin key and options.
        self._persist(self._anchor(grant))
        ranges = Options(
            ipalloc_range=grant.ipalloc_range,
            ipalloc_range6=grant.ipalloc_range6,
            ipalloc_default_subnet=grant.ipalloc_default_subnet,
        )
        joining = merge(Options(targets=(*(written.targets or ()), target)), written, ranges)
        first_join.remember(config.state_dir, joining)
        drop_next(config.secret_file)
        if existing is None:
            secret.write(config.secret_file)
        return joining

    def _anchor(self, grant: Grant) -> TrustAnchor | None:
        named = self.config.admin
        is_retired = False
        if named is not None and not self.given.admin:
            is_retired = TrustFiles.of(self.config).read().has_retired(named)
        return join_decisions.anchor_for_new_host(grant, named=named, is_retired=is_retired)

    def _persist(self, anchor: TrustAnchor | None) -> None:
        """Save the trust anchor, and the routes and options that were passed to `weavemesh up --invitation`."""
        config = self.config
        agent = ApiClient(config.run_dir / SOCKET_NAME)
        if anchor is not None:
            change_trust(TrustFiles.of(config), TrustRequest(anchor=str(anchor)), agent=agent)
            print_note(f"this host trusts the admin key {anchor}")
        if self.given.route:
            _add_routes(config, agent)
        stored.keep_invited(config.state_dir, join_decisions.options_to_save(self.given))


def _add_routes(config: AgentConfig, agent: ApiClient) -> None:
    """Add the routes of `--route` as if by `route add`, leaving the host's existing routes unchanged."""
    try:
        present = [ip_network(route.network) for route in agent.ask(LIST_ROUTES)]
    except AgentNotRunning:
        with StateDirectory.open(config.state_dir) as folder:
            saved_routes.add_missing(folder, config.routes)
        return
    for network, gateways in config.routes.items():
        if not any(overlap(network, other) for other in present):
            agent.ask(ADD_ROUTE, AddRouteRequest(network=str(network), gateways=gateways))


def existing_secret(config: AgentConfig) -> ClusterSecret | None:
    """Return this host's cluster secret, or None if it has none. Raises UserError if it is unreadable or invalid."""
    if ENVIRONMENT not in os.environ and not os.path.lexists(config.secret_file):
        return None
    return ClusterSecret.load(config.secret_file, environment=dict(os.environ), force=True)
