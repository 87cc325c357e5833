"""`weavemesh set` checks options of the agent and stores them for every later start, or lists them."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import replace

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.base.table import Column, Table
from weavemesh.cli.shared import planning, risky_changes, unusable_options
from weavemesh.cli.shared.command import Command, options_of
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.listed_options import with_dashes
from weavemesh.cli.shared.parameters import agent_options, given_options
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.cli.shared.usage_errors import similar
from weavemesh.config import environment_file, kept, options_file
from weavemesh.config.agent_config import changed_options, ineffective_option_warnings
from weavemesh.config.option_change import OptionChange, shown
from weavemesh.config.options import DEFAULT_RUN_DIR, Options, OptionValue, flag_of, merge, variable
from weavemesh.config.resolution import Source, Sources
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.config.stored_sources import stored_sources
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard

_COLUMNS: Final = (Column("OPTION"), Column("VALUE"), Column("SOURCE"))


def _removable(text: str) -> str:
    name = text.removeprefix("--").replace("-", "_")
    if name not in Options.__struct_fields__:
        names = [flag_of(field)[2:] for field in Options.__struct_fields__]
        example = next(iter(similar(text.lower().removeprefix("weavemesh_"), names)), "mtu")
        raise click.BadParameter(f"name an option of the agent, such as {example}")
    return name


class _SetCommand(Command):
    """Also accepts options in the form in which `set` lists them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with_value = [flag for flag, option in options_of(ctx).items() if not option.is_flag]
        return super().parse_args(ctx, args if ctx.resilient_parsing else with_dashes(args, with_value=with_value))


@click.command(cls=_SetCommand, example="set --mtu 1380", on="several", params=agent_options())
@click.option("--targets", multiple=True, metavar="HOST[:PORT]", help="a host to connect to")
@click.option("--unset", multiple=True, type=_removable, metavar="OPTION", help="return this option to its default")
@click.option("--state-dir", metavar="DIR", help="the agent's state directory, if it is not that of the last start")
@click.pass_obj
def set(cli: Invocation, /, *, unset: tuple[str, ...], state_dir: str | None, **given: Any) -> Output:
    """Store options for every later start of the agent, with or without systemd.

    The options are checked, and written to /etc/weavemesh/options. Arguments and variables of `weavemesh up` take
    precedence. Without arguments, this command lists the options that are set, their sources, and what is wrong with
    them. An option can also be written as in that list: `weavemesh set mtu 1380`.
    """
    if cli.hosts is not None:
        return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
    refuse_in_pod("set")
    # Without permission, the file would look empty.
    with suppress(FileNotFoundError):
        options_file.PATH.open().close()
    for name, value in given.items():
        flag = flag_of(name)
        if value in ("", ("",)):
            remedy = f"give it a value, or remove the option with `weavemesh set --unset {flag[2:]}`"
            raise UserError(f"{flag} has an empty value", remedy=remedy, exit_status=2)
        if value and name in unset:
            raise UserError(f"{flag} is both set and unset", remedy="leave one of the two out", exit_status=2)
    agent = _Agent(cli, state_dir)
    change = OptionChange(given_options(given).with_absolute_paths(), unset)
    return agent.store(change) if change.names else agent.show()


class _Agent:
    """The agent whose options are meant. It need not be running."""

    def __init__(self, cli: Invocation, state_dir: str | None) -> None:
        self._run_dir = cli.run_dir
        self._running = RunningAgent.find(cli.run_dir)
        self._service = service = Service.in_charge(cli.run_dir, agent_pid=self._running.pid if self._running else None)
        self._state_dir = (service and service.folder("state")) or cli.state_dir(state_dir)
        self._reads_file = options_file.agent() == cli.run_dir or bool(service and service.reads_options_file)

    def _stored(self) -> Sources:
        return stored_sources(state_dir=self._state_dir, run_dir=self._run_dir)

    def _next_start(self, stored: Sources) -> PlannedStart:
        return planning.next_start(stored, self._service, state_dir=self._state_dir, run_dir=self._run_dir)

    def show(self) -> Result:
        if self._reads_file:
            options_file.read(options_file.PATH)
        stored = self._stored()
        resolved = self._next_start(stored).resolved
        rows = []
        last = kept.last_options(self._state_dir)
        differing = last.only(changed_options(last, wanted=resolved.options) if self._running else ()).variables()
        for name in Options.__struct_fields__:
            if setting := resolved.settings.get(name):
                rows.append(OptionValue(flag_of(name)[2:], shown(name, setting.text), setting.source.value))
            if text := differing.get(variable(name)):
                rows.append(OptionValue(flag_of(name)[2:], shown(name, text), "running agent"))
        notes = self._warnings()
        if not self._reads_file and options_file.agent() is None and options_file.variables():
            notes.append(f"{options_file.PATH} is not used until `weavemesh set` stores an option in it")
            unused = self._next_start(stored.with_file(options_file.variables()))
            notes += (
                f"warning: {obstacle.error}"
                for obstacle in unused.invalid_values()
                if unused.resolved.source(obstacle.option) is Source.OPTIONS_FILE
            )
        table = Table(_COLUMNS, [(row.name, row.value, row.source) for row in rows])
        status = 2 if any(setting.fault for setting in resolved.settings.values()) else 0
        return Result(rows, [table], status, notes=notes, if_empty="no option is set")

    def store(self, change: OptionChange) -> Result:
        self._refuse_file_of_other_agent()
        file_before = options_file.read(options_file.PATH)
        stored = self._stored()
        text = options_file.updated_text(change.wanted, path=options_file.PATH, unset=change.unset)
        before = self._next_start(stored.with_file(file_before))
        after = self._next_start(change.stored_after(stored, file=environment_file.parse(text)))
        last = kept.last_options(self._state_dir)
        upcoming = after.resolved.options
        notes = self._check(change, before=before, after=after)
        notes += risky_changes.warnings(last, merge(change.wanted, upcoming), state_dir=self._state_dir)

        kept.forget(self._state_dir, change.unset)
        # Without a service, the file applies only once it is marked with the agent's run directory.
        options_file.update(change.wanted, unset=change.unset, run_dir=self._run_dir)

        notes += change.notes(after.resolved, newly_used={} if self._reads_file else file_before)
        done = change.summary(file_before=file_before, file_name=str(options_file.PATH))
        if self._running is None and self._service is not None and self._service.is_starting:
            done.append(
                "the agent is still starting; to apply this, wait for it with `weavemesh up`, and then restart it with "
                "`weavemesh stop` and `weavemesh up`"
            )
        elif self._running is None:
            done.append(self._when_applied(upcoming))
        elif change.needs_restart(running=last, upcoming=upcoming):
            done.append("to apply this, run `weavemesh stop` and `weavemesh up`")
        return sentences(done, notes=[*notes, *self._warnings()])

    def _when_applied(self, upcoming: Options) -> str:
        """Say how to start the agent. A failed attempt to join keeps no hosts, so a bare `up` would create a mesh."""
        if upcoming.targets or MeshRanges.stored(self._state_dir):
            return "this applies from the next `weavemesh up`"
        return (
            "this applies from the first start; to join a mesh, run `weavemesh up HOST` or the line of the invitation, "
            "even if you have tried that before"
        )

    def _check(self, change: OptionChange, *, before: PlannedStart, after: PlannedStart) -> list[str]:
        """Raise UserError if the change would stop the next start, or else return warnings."""
        wanted = change.wanted
        # Check the new values even where a variable or the service overrides them.
        start = after.with_sources(replace(after.sources, command_line=wanted))
        ranges = MeshRanges.stored(self._state_dir)
        conflicts = start.range_conflicts(ranges)
        if any(conflict.option in change.names for conflict in conflicts):
            remedy = "to join or create a mesh with another range, run `weavemesh reset` first"
            raise UserError("the range of an existing mesh cannot change", remedy=remedy, exit_status=2)
        blocking = change.blocking_obstacles(
            before=before.obstacles(ranges),
            after=start.obstacles(ranges),
            wrong_values=conflicts or start.invalid_values(ranges),
        )
        raise_first(blocking)
        as_arguments = before.with_sources(replace(before.sources, command_line=wanted))
        unusable_options.refuse_new(as_arguments, knows_ranges=True)
        if wanted.datapath == "kernel" and not asyncio.run(kernel_has_wireguard()):
            raise UserError("this kernel has no WireGuard", remedy="keep the default --datapath")
        return ineffective_option_warnings(start.partial_config)

    def _refuse_file_of_other_agent(self) -> None:
        if self._reads_file:
            return
        other: Path | None = options_file.agent()
        if other is None and self._run_dir != DEFAULT_RUN_DIR and Service.in_charge(DEFAULT_RUN_DIR, agent_pid=None):
            other = DEFAULT_RUN_DIR
        if other is not None:
            raise UserError(
                f"{options_file.PATH} belongs to the agent with the run directory {other}",
                remedy="give a second agent its options as arguments, or delete that file if its agent is gone",
            )

    def _warnings(self) -> list[str]:
        """Return what is wrong with the options file and the next start, and which options would lapse."""
        notes = planning.next_start_warnings(self._service, state_dir=self._state_dir, run_dir=self._run_dir)
        if options_file.agent() in (None, self._run_dir):
            with suppress(UserError):
                notes += (f"warning: {fault}" for fault in options_file.faults(options_file.PATH, with_harmless=True))
        if self._running and self._service is None:
            notes += kept.lapse_notes(self._state_dir, run_dir=self._run_dir)
        return notes
