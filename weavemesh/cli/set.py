"""`weavemesh set` checks options of the agent and stores them for every later start, or lists them."""

import asyncio
from contextlib import suppress
from typing import Any, Final

import click

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.base.table import Column, Table
from weavemesh.cli.shared import planning, risky_changes, unusable_options
from weavemesh.cli.shared.command import Command, options_of
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.listed_options import with_dashes
from weavemesh.cli.shared.parameters import agent_options, given_options, option_name
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.cli.shared.targets import refuse_part_of_secret
from weavemesh.config import environment_file, options_file, stored
from weavemesh.config.agent_config import changed_options, ineffective_option_warnings
from weavemesh.config.folders import kept_state_dir
from weavemesh.config.option_change import OptionChange, shown
from weavemesh.config.options import Options, OptionValue, flag_of, merge, variable
from weavemesh.config.resolution import Source, Sources, resolve
from weavemesh.config.start_checks import MeshRanges, PlannedStart, raise_first
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard

_COLUMNS: Final = (Column("OPTION"), Column("VALUE"), Column("SOURCE"))


class _SetCommand(Command):
    """Also accepts options in the form in which `set` lists them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with_value = [flag for flag, option in options_of(ctx).items() if not option.is_flag]
        return super().parse_args(ctx, args if ctx.resilient_parsing else with_dashes(args, with_value=with_value))


@click.command(cls=_SetCommand, example="set --mtu 1380", on="several", params=agent_options())
@click.option("--targets", multiple=True, metavar="HOST[:PORT]", help="a host to connect to")
@click.option("--unset", multiple=True, type=option_name, metavar="OPTION", help="return this option to its default")
@click.option("--state-dir", metavar="DIR", help="the agent's state directory, if it is not that of the last start")
@click.pass_obj
def set(cli: Invocation, /, *, unset: tuple[str, ...], state_dir: str | None, **given: Any) -> Output:
    """Store options for every later start of the agent, with or without systemd.

    The options are checked, and written to /etc/weavemesh/options. An argument or a variable of `weavemesh up` wins for
    one start. Without arguments, this command lists the options that are set, their sources, and what is wrong with
    them. An option can also be written as in that list: `weavemesh set mtu 1380`.
    """
    if cli.hosts is not None:
        return run_on_each(cli.hosts, command_words(with_json=cli.as_json), prints_json=cli.as_json)
    refuse_in_pod("set")
    # A missing permission has a remedy of its own. `stored.read` reports what else makes the file unreadable.
    if options_file.PATH.is_file():
        options_file.PATH.open().close()
    for name, value in given.items():
        flag = flag_of(name)
        if value in ("", ("",)):
            remedy = f"give it a value, or remove the option with `weavemesh set --unset {flag[2:]}`"
            raise UserError(f"{flag} has an empty value", remedy=remedy, exit_status=2)
        if value and name in unset:
            raise UserError(f"{flag} is both set and unset", remedy="leave one of the two out", exit_status=2)
    for target in given["targets"]:
        refuse_part_of_secret(target)
    agent = _Agent(cli, state_dir)
    change = OptionChange(given_options(given).with_absolute_paths(), unset)
    return agent.store(change) if change.names else agent.show()


def _changed_targets_notes(sources: Sources) -> list[str]:
    """Return a note if the hosts that apply are not those that the user reads in the options file."""
    in_file = resolve(Sources(file=sources.file)).settings.get("targets")
    if in_file is None or in_file == resolve(sources).settings.get("targets"):
        return []
    fact = f"{options_file.PATH} lists {shown('targets', in_file.text)}, but hosts were added or forgotten since"
    return [f"{fact}; `weavemesh set --targets HOST` replaces the whole list"]


class _Agent:
    """The agent whose options are meant. It need not be running."""

    def __init__(self, cli: Invocation, state_dir: str | None) -> None:
        self._run_dir = cli.run_dir
        self._running = RunningAgent.find(cli.run_dir)
        self._service = service = Service.in_charge(cli.run_dir, agent_pid=self._running.pid if self._running else None)
        self._state_dir = (service and service.folder("state")) or cli.state_dir(state_dir)

    def _next_start(self, sources: Sources) -> PlannedStart:
        return planning.next_start(sources, self._service, state_dir=self._state_dir, run_dir=self._run_dir)

    def show(self) -> Result:
        sources = stored.read(self._state_dir)
        resolved = self._next_start(sources).resolved
        # A stored value is listed even where another one overrides it. The file's targets include the kept ones.
        layers = (resolved, resolve(sources), resolve(Sources(last=sources.last.without(["targets"]))))
        last = sources.last.options
        running = last.only(changed_options(last, wanted=resolved.options) if self._running else ()).variables()
        rows = []
        if self._state_dir != DEFAULT_STATE_DIR and self._state_dir == kept_state_dir(self._run_dir):
            rows.append(OptionValue("state-dir", str(self._state_dir), Source.KEPT.value))
        for name in Options.__struct_fields__:
            by_text: dict[str, str] = {}
            for setting in filter(None, (layer.settings.get(name) for layer in layers)):
                by_text.setdefault(setting.text, setting.source.value)
            values = list(by_text.items())
            if text := running.get(variable(name)):
                values.append((text, "running agent"))
            rows += (OptionValue(flag_of(name)[2:], shown(name, text), source) for text, source in values)
        table = Table(_COLUMNS, [(row.name, row.value, row.source) for row in rows])
        status = 2 if any(setting.fault for setting in resolved.settings.values()) else 0
        notes = [*_changed_targets_notes(sources), *self._warnings()]
        return Result(rows, [table], status, notes=notes, if_empty="no option is set")

    def store(self, change: OptionChange) -> Result:
        sources = stored.read(self._state_dir)
        text = options_file.updated_text(change.wanted, path=options_file.PATH, unset=change.unset)
        before = self._next_start(sources)
        after = self._next_start(change.stored_after(sources, file=environment_file.parse(text)))
        last, upcoming = sources.last.options, after.resolved.options
        notes = self._check(change, before=before, after=after)
        notes += risky_changes.warnings(last, merge(change.wanted, upcoming), state_dir=self._state_dir)

        stored.store(self._state_dir, change)

        notes += change.notes(after.resolved)
        done = change.summary(file_before=sources.file, file_name=str(options_file.PATH))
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
        """Say how to start the agent. On a new host that knows no others, a bare `up` would create a mesh."""
        if upcoming.targets or MeshRanges.stored(self._state_dir):
            return "this applies from the next `weavemesh up`"
        return "this applies from the first start; to join a mesh, run `weavemesh up HOST` or the line of an invitation"

    def _check(self, change: OptionChange, *, before: PlannedStart, after: PlannedStart) -> list[str]:
        """Raise UserError if the change would stop the next start, or else return warnings."""
        wanted = change.wanted
        had = (*(before.resolved.options.policy_from or ()), *(before.sources.last.options.policy_from or ()))
        if any(host not in had for host in wanted.policy_from or ()):
            remedy = "give policies to all hosts with `weavemesh apply FILE`"
            raise UserError("--policy-from is no longer supported", remedy=remedy, exit_status=2)
        # Check the new values even where a variable or the service overrides them.
        start = after.with_arguments(wanted)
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
        unusable_options.refuse_new(before.with_arguments(wanted), before=before.sources, knows_ranges=True)
        if wanted.datapath == "kernel" and not asyncio.run(kernel_has_wireguard()):
            raise UserError("this kernel has no WireGuard", remedy="keep the default --datapath")
        return ineffective_option_warnings(start.partial_config)

    def _warnings(self) -> list[str]:
        """Return what is wrong with the options file and the next start, and which options would lapse."""
        notes = planning.next_start_warnings(self._service, state_dir=self._state_dir, run_dir=self._run_dir)
        with suppress(UserError):
            notes += (f"warning: {fault}" for fault in options_file.faults(options_file.PATH, with_harmless=True))
        if self._running and self._service is None:
            notes += stored.unstored_notes(self._state_dir)
        return notes
