"""`weavemesh set` checks options of the agent and stores them for every later start, or lists them."""

import asyncio
import re
from collections.abc import Collection, Mapping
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
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import agent_options, given_options
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.config import environment_file, kept, options_file
from weavemesh.config.agent_config import changed_options, ineffective_option_warnings, redacted
from weavemesh.config.options import DEFAULT_RUN_DIR, Options, OptionValue, flag_of, merge, variable
from weavemesh.config.resolution import Source, Sources, resolve, well_formed
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard

_COLUMNS: Final = (Column("OPTION"), Column("VALUE"), Column("SOURCE"))
_STORED_ELSEWHERE: Final = {
    "admin": "a key that is already trusted stays until `weavemesh admin forget`",
    "route": "routes from an invitation or `route add` stay until `weavemesh route remove`",
}


def _removable(text: str) -> str:
    name = text.removeprefix("--").replace("-", "_")
    if name not in Options.__struct_fields__:
        raise click.BadParameter("name an option of the agent, such as mtu")
    return name


def _shown(name: str, text: str) -> str:
    """Hide a secret or a proxy password that was written in the wrong place. The agent would refuse it."""
    return redacted(re.sub(r":(?!//).*@", ":…@", text) if name == "proxy" else text)


@click.command(cls=Command, example="set --mtu 1380", on="several", params=agent_options())
@click.option("--targets", multiple=True, metavar="HOST[:PORT]", help="a host to connect to")
@click.option("--unset", multiple=True, type=_removable, metavar="OPTION", help="return this option to its default")
@click.option("--state-dir", metavar="DIR", help="the agent's state directory, if it is not that of the last start")
@click.pass_obj
def set(cli: Invocation, /, *, unset: tuple[str, ...], state_dir: str | None, **given: Any) -> Output:
    """Store options for every later start of the agent, with or without systemd.

    The options are checked, and written to /etc/weavemesh/options. Arguments and variables of `weavemesh up` take
    precedence. Without arguments, this command lists the options that are set, their sources, and what is wrong with
    them.
    """
    if cli.hosts is not None:
        return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
    refuse_in_pod("set")
    # Without permission, the file would look empty.
    with suppress(FileNotFoundError):
        options_file.PATH.open().close()
    for name, value in given.items():
        if value in ("", ("",)) or (value and name in unset):
            remedy = f"give it a value, or only `--unset {flag_of(name)[2:]}`"
            raise UserError(f"{flag_of(name)} is empty or also removed", remedy=remedy, exit_status=2)
    agent = _Agent(cli, state_dir)
    wanted = given_options(given).with_absolute_paths()
    return agent.store(wanted, unset) if wanted.given() or unset else agent.show()


class _Agent:
    """The agent whose options are meant. It need not be running."""

    def __init__(self, cli: Invocation, state_dir: str | None) -> None:
        self._run_dir = cli.run_dir
        self._running = RunningAgent.find(cli.run_dir)
        self._service = service = Service.in_charge(cli.run_dir, agent_pid=self._running.pid if self._running else None)
        self._state_dir = (service and service.folder("state")) or cli.state_dir(state_dir)
        self._reads_file = options_file.agent() == cli.run_dir or bool(service and service.reads_options_file)

    def _next_start(self, file: Mapping[str, str] | None = None) -> PlannedStart:
        return planning.next_start(self._service, state_dir=self._state_dir, run_dir=self._run_dir, file=file)

    def show(self) -> Result:
        if self._reads_file:
            options_file.read(options_file.PATH)
        resolved, rows = self._next_start().resolved, []
        last = kept.last_options(self._state_dir)
        differing = last.only(changed_options(last, wanted=resolved.options) if self._running else ()).variables()
        for name in Options.__struct_fields__:
            if setting := resolved.settings.get(name):
                rows.append(OptionValue(flag_of(name)[2:], _shown(name, setting.text), setting.source.value))
            if text := differing.get(variable(name)):
                rows.append(OptionValue(flag_of(name)[2:], _shown(name, text), "running agent"))
        notes = self._warnings()
        if not self._reads_file and options_file.agent() is None and options_file.variables():
            notes.append(f"{options_file.PATH} is not used until `weavemesh set` stores an option in it")
            unused = self._next_start(options_file.variables())
            notes += (
                f"warning: {obstacle.error}"
                for obstacle in unused.invalid_values()
                if unused.resolved.source(obstacle.option) is Source.OPTIONS_FILE
            )
        table = Table(_COLUMNS, [(row.name, row.value, row.source) for row in rows])
        status = 2 if any(setting.fault for setting in resolved.settings.values()) else 0
        return Result(rows, [table], status, notes=notes, if_empty="no option is set")

    def store(self, wanted: Options, unset: Collection[str]) -> Result:
        self._refuse_file_of_other_agent()
        names = [*wanted.given(), *unset]
        before = self._next_start(options_file.read(options_file.PATH))
        text = options_file.updated_text(wanted, path=options_file.PATH, unset=unset)
        after = self._next_start(environment_file.parse(text))
        after = after.with_sources(replace(after.sources, unset=unset))
        last = kept.last_options(self._state_dir)
        notes = self._check(wanted, names, before=before, after=after)
        notes += risky_changes.warnings(last, merge(wanted, after.resolved.options), state_dir=self._state_dir)
        kept.forget(self._state_dir, unset)
        options_file.update(wanted, unset=unset, run_dir=self._run_dir)
        notes += (_STORED_ELSEWHERE[name] for name in unset if name in _STORED_ELSEWHERE)
        others = well_formed(before.sources.file).without(names)
        if others.given() and not self._reads_file:
            words = " ".join(_shown("proxy", word) if "--proxy=" in word else word for word in others.arguments())
            notes.append(f"the file's other options now apply too: {redacted(words)}")
        for name in names:
            if (source := after.resolved.source(name)) in (Source.VARIABLE, Source.SERVICE):
                notes.append(f"the {source} still sets {flag_of(name)}; remove it there")
        done = []
        stored = resolve(Sources(file=before.sources.file, uses_file=True)).settings
        for name, value in wanted.given().items():
            is_other = name in stored and stored[name].value != value
            instead = f", instead of {_shown(name, stored[name].text)}" if is_other else ""
            done.append(f"stored {flag_of(name)} in {options_file.PATH}{instead}")
        done += [f"removed {flag_of(name)}" for name in unset]
        if self._running is None:
            done.append(self._when_applied(after.resolved.options))
        elif any(name in names for name in changed_options(last, wanted=after.resolved.options)):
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

    def _check(self, wanted: Options, names: list[str], *, before: PlannedStart, after: PlannedStart) -> list[str]:
        """Raise UserError if the change of the options in `names` would stop the next start, or else return warnings.

        A file with several wrong values must be repairable one by one, so a change that repairs one is accepted.
        """
        # Check the new values even where a variable or the service overrides them.
        start = after.with_sources(replace(after.sources, command_line=wanted))
        ranges = MeshRanges.stored(self._state_dir)
        known = {(obstacle.option, obstacle.reason) for obstacle in before.obstacles(ranges)}
        if any(conflict.option in names for conflict in start.range_conflicts(ranges)):
            remedy = "to join or create a mesh with another range, run `weavemesh reset` first"
            raise UserError("the range of an existing mesh cannot change", remedy=remedy, exit_status=2)
        obstacles = start.obstacles(ranges)
        raise_first([found for found in obstacles if found.option in names])
        are_repairs = [any(option == name for option, _ in known) for name in names]
        # A repair can uncover a wrong value that the first one has hidden.
        if not all(are_repairs):
            raise_first([found for found in obstacles if (found.option, found.reason) not in known])
        if not any(are_repairs):
            raise_first(start.range_conflicts(ranges) or start.invalid_values(ranges))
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
