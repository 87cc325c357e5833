"""Checks the host and the given options, and carries out the steps that come before a start."""

import os
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from weavemesh.access.invitations import token
from weavemesh.agent import boot
from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import new_host, unusable_options
from weavemesh.cli.starting.start import Start
from weavemesh.config import first_join
from weavemesh.config.options import Options
from weavemesh.config.resolution import Sources, resolve
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.linux import namespace_lock

_CAP_NET_ADMIN = 12
"""Bit number of CAP_NET_ADMIN in the CapEff mask of /proc/self/status (see capabilities(7))."""


def check_privileges() -> None:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:") and not int(line.split()[1], 16) >> _CAP_NET_ADMIN & 1:
            if os.geteuid() != 0:
                raise UserError("weavemesh up must be run as root", remedy="try: sudo weavemesh up …")
            raise UserError(
                "the capability NET_ADMIN is missing, which is needed to configure networks",
                remedy="add it to this container, for example with --cap-add NET_ADMIN",
            )


def set_up(start: Start, steps: new_host.Steps, arguments: Options, *, in_foreground: bool) -> Options:
    """Check the given options, carry out the steps, and return the options to start with.

    Those are the arguments and the variables of this command, and what the steps have added to them.
    """
    run_dir = start.cli.run_dir
    if steps.enable:
        boot.forget_stale_unit()
    running = RunningAgent.find(run_dir)
    if running is None:
        namespace_lock.refuse_other_agent()
    has_steps = steps != new_host.NO_STEPS
    is_manual = in_foreground and not has_steps
    service = None if is_manual else Service.in_charge(run_dir, agent_pid=running.pid if running else None)
    try:
        sources = start.stored()
    except UserError:
        # Damaged files must not keep a running agent from connecting to more hosts.
        if running is None or has_steps:
            raise
        sources = Sources()
    if running is None and (steps.init or steps.invitation is not None) and first_join.is_pending(start.state_dir):
        # Either option chooses the mesh anew.
        sources = replace(sources, last=sources.last.keeping(Options()))
    planned = start.plan(sources, service, given=Options())
    before = planned.sources if service else sources
    # This command's options are checked, and used for the steps, even if a service would not inherit them.
    planned = planned.with_sources(replace(sources, arguments=arguments, variables={**before.variables, **os.environ}))
    own = resolve(Sources(arguments=arguments, variables=os.environ))
    if running is None:
        note_first_join(planned, steps, state_dir=(service and service.folder("state")) or start.state_dir)
    raise_first([obstacle for obstacle in planned.invalid_values() if obstacle.option in own.settings])
    start.is_first = MeshRanges.stored(start.state_dir) is None
    knows_ranges = steps.invitation is None and unusable_options.is_range_certain(planned)
    unusable_options.refuse_new(planned, before=before, knows_ranges=knows_ranges)
    given = own.options.with_absolute_paths()
    if has_steps:
        return new_host.set_up(steps, planned, given=given, service=service, is_running=running is not None)
    return given


def note_first_join(planned: PlannedStart, steps: new_host.Steps, *, state_dir: Path) -> None:
    """Save what a new host is meant to join, so that this holds for its next start even if this one fails."""
    if steps.init:
        first_join.forget(state_dir)
    valid = planned.resolved.written.without(found.option for found in planned.invalid_values())
    if steps.invitation is not None:
        with suppress(UserError):
            valid = replace(valid, targets=token.Invitation.parse(steps.invitation).targets)
    first_join.remember(state_dir, valid.with_absolute_paths())
