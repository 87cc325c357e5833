"""Sets up a new host before `weavemesh up` starts its agent: the secret, the admin key and the start at boot."""

import os
from collections.abc import Collection
from ipaddress import ip_network
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from weavemesh.admin import saved as saved_revision
from weavemesh.admin.requests import TrustRequest
from weavemesh.admin.revision import Revision
from weavemesh.admin.trust import Trust, TrustFiles
from weavemesh.agent import boot
from weavemesh.agent.startup import RING_FILE
from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import SOCKET_NAME, RunningAgent
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import overlap
from weavemesh.cli.shared.admin import change_trust, key_advice, key_beside
from weavemesh.cli.shared.render import print_note
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig, check
from weavemesh.config.kept import KEPT, invited_options, kept_options, last_options, save_invited
from weavemesh.config.options import Options, environment_options, merge, variable
from weavemesh.credentials.accepted_secrets import drop_next
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret
from weavemesh.invitations.codes import INVITATION_REFUSED
from weavemesh.invitations.guest import redeem
from weavemesh.invitations.token import Grant, Invitation
from weavemesh.routes import saved as saved_routes
from weavemesh.routes.requests import ADD_ROUTE, LIST_ROUTES, AddRouteRequest


class Steps(NamedTuple):
    """The options of `weavemesh up` that a host needs only once."""

    init: bool
    invitation: str | None
    enable: bool
    unset: Collection[str] = ()
    """The names of options to remove."""


def set_up(steps: Steps, written: Options, *, state_dir: Path, run_dir: Path, resume: bool) -> Options:
    """Check all options, then take these steps. Returns the options for the start. Raises UserError."""
    running = RunningAgent.find(run_dir)
    service = Service.in_charge(run_dir, agent_pid=running.pid if running else None)
    given, staying = written, set(Options.__struct_fields__).difference(steps.unset)
    invited = invited_options(state_dir).only(staying)
    if steps.enable and running and service is None:
        # The service takes over from an agent that was started by hand, so it gets that agent's options.
        written = merge(written, replace(last_options(state_dir), targets=None).only(staying))
    of_file = environment_options(options_file.variables()).only(staying) if steps.enable or service else Options()
    kept = kept_options(written, state_dir=state_dir, environment=os.environ) if resume else Options()
    options = merge(written, of_file, kept, invited)
    config = check(options, state_dir=state_dir, run_dir=run_dir, environment=os.environ)
    if steps.enable:
        boot.check(config)
    if steps.unset:
        _unset(steps.unset, state_dir=state_dir, has_service=steps.enable or service is not None)
    if steps.invitation is not None:
        # Routes and the admin key are stored like those of `route add` and `admin trust`, so they are no options.
        lasting = given.only(given.given().keys() - KEPT - {"route", "admin"})
        join = _Join(config, given, lasting, uses_options_file=steps.enable or service is not None)
        written = join.run(Invitation.parse(steps.invitation), replace(written, route=None, admin=None))
    elif steps.init:
        _create_mesh(config, is_running=running is not None)
    if steps.enable:
        ClusterSecret.load(config.secret_file, environment=options_file.variables(), force=config.force_weak_secret)
        targets = tuple(dict.fromkeys((*(of_file.targets or ()), *(written.targets or ()))))
        # From now on, the options file is the only place of the options that came with an invitation.
        boot.enable(merge(replace(written, targets=targets or None), invited.only(staying - of_file.given().keys())))
        save_invited(state_dir, Options())
    return written


def _unset(names: Collection[str], *, state_dir: Path, has_service: bool) -> None:
    invited = invited_options(state_dir)
    save_invited(state_dir, invited.only(invited.given().keys() - names))
    if has_service and any(variable(name) in options_file.variables() for name in names):
        options_file.update(Options(), unset=names)


def _create_mesh(config: AgentConfig, *, is_running: bool) -> None:
    """Make the secret of a new mesh unless there is one, and its admin key."""
    if _existing(config) is None:
        if config.targets:
            raise UserError(
                "--init would create a new cluster secret, with which this host cannot join others",
                remedy="run `weavemesh invite` on a host of the mesh, and paste its line here",
                exit_status=2,
            )
        drop_next(config.secret_file)
        ClusterSecret.generate().write(config.secret_file)
        print_note(f"created the cluster secret {config.secret_file}; add hosts with `weavemesh invite`")
    has_state = any((config.state_dir / name).exists() for name in (RING_FILE, saved_revision.FILE))
    is_founder = not (config.targets or config.observer or (config.initial_peers or 1) > 1)
    if is_founder and not (has_state or is_running or config.admin):
        _create_admin_key(config)


def _create_admin_key(config: AgentConfig) -> None:
    """Sign revision 1 with a new key, or with the one that an earlier mesh has left on this host."""
    path = key_beside(config.state_dir)
    try:
        if (key := AdminKey.load(path)) is None:
            (key := AdminKey.generate()).write(path)
    except UserError as error:
        print_note(
            f"warning: the mesh has no admin key, because {error.sentence}; run `weavemesh admin create --key FILE`"
        )
        return
    with StateFolder.open(config.state_dir) as folder:
        TrustFiles.of(config).write(Trust(anchor=TrustAnchor(key.public)))
        saved_revision.write(folder, saved_revision.Saved(Revision.first(key)))
    print_note(key_advice(path))


class _Join(NamedTuple):
    """Joins with an invitation."""

    config: AgentConfig
    given: Options
    """The options that were given with the invitation."""
    lasting: Options
    """The given options that would otherwise lapse at the next start."""
    uses_options_file: bool

    def run(self, invitation: Invitation, written: Options) -> Options:
        """Get the secret from the inviting host. Returns the options with that host and with the mesh's ranges."""
        config, existing = self.config, _existing(self.config)
        if existing is not None and existing.fingerprint() != invitation.fingerprint:
            place = ENVIRONMENT if ENVIRONMENT in os.environ else config.secret_file
            raise UserError(
                f"the invitation is for another mesh than the cluster secret in {place}",
                remedy="if that secret is only outdated, run `weavemesh stop` and remove it; to change meshes, also "
                "run `weavemesh reset`",
                code=INVITATION_REFUSED,
            )
        if existing is not None and config.targets and (config.state_dir / RING_FILE).exists():
            print_note("this host is already a member, so the invitation is not used")
            trust = TrustFiles.of(config).read()
            self._keep(None if config.admin is None or trust.anchor or trust.retired else config.admin)
            return written
        target, grant = redeem(invitation, run_dir=config.run_dir)
        secret = existing or ClusterSecret.parse(grant.secret, force=config.force_weak_secret)
        # The secret comes last, so that an interruption cannot leave a member without its protection.
        self._keep(self._anchor(grant))
        drop_next(config.secret_file)
        if existing is None:
            secret.write(config.secret_file)
        ranges = Options(
            ipalloc_range=grant.ipalloc_range,
            ipalloc_range6=grant.ipalloc_range6,
            ipalloc_default_subnet=grant.ipalloc_default_subnet,
        )
        return merge(Options(targets=(*(written.targets or ()), target)), written, ranges)

    def _anchor(self, grant: Grant) -> TrustAnchor | None:
        """The line and the inviting host must name the same key. The newer revision counts."""
        named = self.config.admin
        if named and not self.given.admin and TrustFiles.of(self.config).read().has_retired(named):
            named = None  # the options file still has a key that was replaced
        anchors = [anchor for anchor in (named, grant.admin and TrustAnchor.parse(grant.admin)) if anchor]
        if len({anchor.key for anchor in anchors}) > 1:
            raise UserError(
                "the inviting host trusts another admin key than the one in --admin",
                remedy="if the key was replaced meanwhile, get a new line with `weavemesh invite`",
                code=INVITATION_REFUSED,
            )
        return max(anchors, default=None)

    def _keep(self, anchor: TrustAnchor | None) -> None:
        """Store what the host was given, for all later starts."""
        config = self.config
        agent = ApiClient(config.run_dir / SOCKET_NAME)
        if anchor is not None:
            change_trust(TrustFiles.of(config), TrustRequest(anchor=str(anchor)), agent=agent)
            print_note(f"this host trusts the admin key {anchor}")
        if self.given.route:
            _add_routes(config, agent)
        if self.lasting.given() and self.uses_options_file:
            options_file.update(self.lasting)
        elif self.lasting.given():
            save_invited(config.state_dir, merge(self.lasting, invited_options(config.state_dir)))


def _add_routes(config: AgentConfig, agent: ApiClient) -> None:
    """Add the routes of `--route` as ordinary ones. A route that the host already has stays as it is."""
    try:
        present = [ip_network(route.network) for route in agent.ask(LIST_ROUTES)]
    except AgentNotRunning:
        with StateFolder.open(config.state_dir) as folder:
            saved_routes.add_missing(folder, config.routes)
        return
    for network, gateways in config.routes.items():
        if not any(overlap(network, other) for other in present):
            agent.ask(ADD_ROUTE, AddRouteRequest(network=str(network), gateways=gateways))


def _existing(config: AgentConfig) -> ClusterSecret | None:
    if ENVIRONMENT not in os.environ and not os.path.lexists(config.secret_file):
        return None
    return ClusterSecret.load(config.secret_file, environment=dict(os.environ), force=True)
