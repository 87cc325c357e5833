"""Prepares a new host for `weavemesh up`: sets up the cluster secret and admin key, and enables starting at boot."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from weavemesh.access.admin import saved as saved_revision
from weavemesh.access.admin.revision import Revision
from weavemesh.access.admin.trust import Trust, TrustFiles
from weavemesh.access.invitations.token import Invitation
from weavemesh.agent import boot
from weavemesh.agent.systemd_service import Service
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.shared.admin import default_key_path, key_advice
from weavemesh.cli.shared.command import importing
from weavemesh.cli.shared.joining import Join, existing_secret
from weavemesh.cli.shared.render import print_note
from weavemesh.config import environment_file, first_join, last_start, options_file, stored
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.option_change import OptionChange
from weavemesh.config.options import KEPT, Options, merge
from weavemesh.config.resolution import Source, well_formed
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.credentials.accepted_secrets import drop_next
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.credentials.cluster_secret import ClusterSecret


class Steps(NamedTuple):
    """The one-time setup steps that were requested on the command line of `weavemesh up`."""

    init: bool
    invitation: str | None
    enable: bool
    unset: Collection[str] = ()
    """Names of the stored options to remove."""


NO_STEPS: Final = Steps(init=False, invitation=None, enable=False)
_RANGE_OPTIONS: Final = ("ipalloc_range", "ipalloc_default_subnet")


def set_up(steps: Steps, start: PlannedStart, *, given: Options, service: Service | None, is_running: bool) -> Options:
    """Validate all options, carry out --unset, --invitation, --init and --enable, and return the options to start with.

    Those are the `given` ones, and what the steps add to them. Raises UserError if an option is invalid or a step
    fails.
    """
    removal, written = OptionChange(Options(), steps.unset), given
    file = environment_file.parse(options_file.updated_text(Options(), path=options_file.PATH, unset=steps.unset))
    sources = removal.stored_after(start.sources, file=file)
    if steps.enable and is_running and service is None:
        # The service replaces a manually started agent, so it inherits that agent's options.
        last = sources.last
        written = merge(given, last.options.without(["targets", *last.unset, *well_formed(file).given()]))
    sandbox = start.sandbox or (boot.sandbox() if steps.enable else None)
    start = PlannedStart(
        replace(sources, arguments=written), state_dir=start.state_dir, run_dir=start.run_dir, sandbox=sandbox
    )
    config = _checked(steps, start, service=service)

    if steps.unset:
        stored.store(start.state_dir, removal)
        for note in removal.notes(start.resolved):
            print_note(note)
    if steps.invitation is not None:
        written = Join(config, given).run(Invitation.parse(steps.invitation), written)
        if MeshRanges.stored(start.state_dir) is None:
            _remove_former_ranges(written)
    elif steps.init:
        if _is_founder(config) and not is_running:
            written = merge(written, _choose_range(config, start))
        _create_mesh(config, is_running=is_running)
    if steps.enable:
        _enable(config, written)
    return written


def _checked(steps: Steps, start: PlannedStart, *, service: Service | None) -> AgentConfig:
    """Return the configuration of the start. Raises UserError if it or one of the steps cannot work."""
    config = start.config()
    if config.is_ephemeral and steps.init:
        raise UserError(
            "an ephemeral host never creates a mesh",
            remedy="run `weavemesh up --init` on a host that stays, and `weavemesh invite --ephemeral` there",
            exit_status=2,
        )
    if steps.enable:
        boot.check(config)
        # An invitation can only be used for the mesh of which the host is a member, and brings its ranges.
        raise_first(start.range_conflicts(MeshRanges.stored(start.state_dir) if steps.invitation is None else None))
    raise_first(start.hidden_files())
    if config.proxy is not None and (steps.enable or service is not None):
        # The systemd service does not inherit this command's environment. Check that the proxy password is available
        # with the service's environment.
        config.proxy.password(dict(service.environment if service else options_file.variables()))
    return config


def _remove_former_ranges(joined: Options) -> None:
    """Remove the ranges of a former mesh from the options file, where they would win over those of the invitation."""
    in_file = well_formed(options_file.variables())
    names = (*_RANGE_OPTIONS, "ipalloc_range6")
    options_file.update(Options(), unset=[name for name in names if getattr(in_file, name) != getattr(joined, name)])


def _enable(config: AgentConfig, written: Options) -> None:
    """Store the options of this start in the options file, and enable the service."""
    file = options_file.variables()
    ClusterSecret.load(config.secret_file, environment=file, force=config.force_weak_secret)
    targets = tuple(dict.fromkeys((*(well_formed(file).targets or ()), *(written.targets or ()))))
    options = replace(written, targets=targets or None)
    if options_file.is_read_only(options_file.PATH):
        # The agent keeps these in any case.
        options = options.without({*KEPT, *stored.read(config.state_dir).last.kept.given()})
    options_file.update(options)
    # With --no-resume, the record may be damaged. The agent replaces it.
    with suppress(UserError):
        last_start.update(config.state_dir, lambda last: last.without_replaced(options))
    for note in boot.enable():
        print_note(note)


def _is_founder(config: AgentConfig) -> bool:
    return not (config.targets or config.observer or (config.initial_peers or 1) > 1)


def _choose_range(config: AgentConfig, start: PlannedStart) -> Options:
    """Return a free range as an option if the default collides. Raises UserError if a given range does."""
    # Only a host that creates a mesh pays for this import.
    with importing():
        from weavemesh.access.overlap import first_start  # noqa: PLC0415

    chosen = Options()
    is_default = all(start.resolved.source(name) is Source.DEFAULT for name in _RANGE_OPTIONS)
    if picked := is_default and asyncio.run(first_start.pick_range(config)):
        free, reason = picked
        chosen, config = Options(ipalloc_range=str(free)), replace(config, ipalloc_range=free)
    asyncio.run(first_start.check(config, creates_mesh=True))
    if picked:
        print_note(
            f"the default range {reason}, so this mesh uses {free}; invitations carry that, but a host that joins with "
            f"a copied secret needs --ipalloc-range {free}"
        )
    return chosen


def _create_mesh(config: AgentConfig, *, is_running: bool) -> None:
    """Create a cluster secret unless one exists, and an admin key if this host is starting a new mesh on its own."""
    if existing_secret(config) is None:
        if config.targets:
            raise UserError(
                "--init would create a new cluster secret, with which this host cannot join others",
                remedy="run `weavemesh invite` on a host of the mesh, and paste its line here",
                exit_status=2,
            )
        drop_next(config.secret_file)
        ClusterSecret.generate().write(config.secret_file)
        print_note(f"created the cluster secret {config.secret_file}; add hosts with `weavemesh invite`")
    # An interrupted first start leaves the file of the ring with only votes in it.
    has_ring = state_files.RING.path(config.state_dir).exists() and not first_join.is_pending(config.state_dir)
    has_state = has_ring or state_files.REVISION.path(config.state_dir).exists()
    if _is_founder(config) and not (has_state or is_running or config.admin):
        _create_admin_key(config)


def _create_admin_key(config: AgentConfig) -> None:
    """Sign revision 1 of the mesh file with a new admin key, or with a key left on this host by an earlier mesh."""
    path = default_key_path(config.state_dir)
    try:
        if (key := AdminKey.load(path)) is None:
            (key := AdminKey.generate()).write(path)
    except UserError as error:
        print_note(
            f"warning: the mesh has no admin key, because {error.sentence}; run `weavemesh admin create --key FILE`"
        )
        return
    with StateDirectory.open(config.state_dir) as folder:
        TrustFiles.of(config).write(Trust(anchor=TrustAnchor(key.public)))
        saved_revision.write(folder, saved_revision.Saved(Revision.first(key)))
    print_note(key_advice(path))
