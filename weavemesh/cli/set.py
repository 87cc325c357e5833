"""`weavemesh set` checks options of the agent and stores them for every later start, or lists them."""

import asyncio
import os
import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from weavemesh.agent.systemd_service import Service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import RING_FILE
from weavemesh.base.table import Column, Table
from weavemesh.cli.shared import risky_changes, unusable_options
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import agent_options, given_options, service_arguments
from weavemesh.cli.shared.plain_hosts import refuse_in_pod
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.config import kept, options_file
from weavemesh.config.agent_config import changed_options, check, ineffective_option_warnings
from weavemesh.config.options import (
    DEFAULT_RUN_DIR,
    Options,
    OptionValue,
    environment_options,
    flag_of,
    merge,
    variable,
)
from weavemesh.credentials.cluster_secret import ClusterSecret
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


def _redacted(text: str) -> str:
    """Hide the password of a proxy URL that was written to the file or a variable. The agent would refuse it."""
    return re.sub(r":(?!//).*@", ":…@", text)


@click.command(cls=Command, example="set --mtu 1380", on="several", params=agent_options())
@click.option("--targets", multiple=True, metavar="HOST[:PORT]", help="a host to connect to")
@click.option("--unset", multiple=True, type=_removable, metavar="OPTION", help="return this option to its default")
@click.option("--state-dir", metavar="DIR", help="the agent's state directory, if it is not that of the last start")
@click.pass_obj
def set(cli: Invocation, /, *, unset: tuple[str, ...], state_dir: str | None, **given: Any) -> Output:
    """Store options for every later start of the agent, with or without systemd.

    The options are checked, and written to /etc/weavemesh/options. Arguments and variables of `weavemesh up` take
    precedence. Without arguments, this command lists the options that are set, and their sources.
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
        self._environment = dict(service.environment if service else os.environ)
        self._reads_file = options_file.agent() == cli.run_dir or bool(service and service.reads_options_file)

    def _overriding(self) -> dict[str, Options]:
        """Return the options that take precedence over the file, by source."""
        if self._service is None:
            return {"variable": environment_options(self._environment)}
        variables = environment_options(dict(self._environment.items() - options_file.variables().items()))
        return {"service": merge(service_arguments(self._service.unit.command), variables)}

    def _sources(self, stored: Options, unset: Collection[str] = ()) -> dict[str, Options]:
        """Return the options of the next start by source, in order of precedence."""
        sources = self._overriding() | {"options file": stored}
        written = merge(*sources.values())
        return sources | {
            "kept": kept.kept_options(written, state_dir=self._state_dir, environment=self._environment, unset=unset),
            "invitation": kept.invited_options(self._state_dir).without(unset),
        }

    def show(self) -> Result:
        stored = environment_options(options_file.read(options_file.PATH)) if self._reads_file else Options()
        sources, rows = self._sources(stored), []
        upcoming, last = merge(*sources.values()), kept.last_options(self._state_dir)
        differing = last.only(changed_options(last, wanted=upcoming) if self._running else ())
        for name in Options.__struct_fields__:
            winner = [(source, options) for source, options in sources.items() if name in options.given()][:1]
            for source, options in (*winner, ("running agent", differing)):
                if value := options.variables().get(variable(name)):
                    rows.append(OptionValue(flag_of(name)[2:], _redacted(value), source))
        table = Table(_COLUMNS, [(row.name, row.value, row.source) for row in rows])
        return Result(rows, [table], notes=self._lapsing(), if_empty="no option is set")

    def store(self, wanted: Options, unset: Collection[str]) -> Result:
        self._refuse_file_of_other_agent()
        names = [*wanted.given(), *unset]
        variables = options_file.read(options_file.PATH)
        others = environment_options({key: variables[key] for key in variables.keys() - map(variable, names)})
        upcoming = merge(*self._sources(merge(wanted, others), unset).values())
        last = kept.last_options(self._state_dir)
        notes = self._check(wanted, merge(wanted, upcoming), last)
        kept.forget(self._state_dir, unset)
        options_file.update(wanted, unset=unset, run_dir=self._run_dir)
        notes += (_STORED_ELSEWHERE[name] for name in unset if name in _STORED_ELSEWHERE)
        if others.given() and not self._reads_file:
            notes.append(f"the file's other options now apply too: {' '.join(map(_redacted, others.arguments()))}")
        if self._service is not None:
            self._environment = Service(self._service.unit, run_dir=self._run_dir).environment
        for source, options in self._overriding().items():
            notes += (
                f"the {source} still sets {flag_of(name)}; remove it there" for name in options.only(names).given()
            )
        done = []
        for name in wanted.given():
            old = variables.get(variable(name))
            instead = f", instead of {_redacted(old)}" if old and old != wanted.variables()[variable(name)] else ""
            done.append(f"stored {flag_of(name)} in {options_file.PATH}{instead}")
        done += [f"removed {flag_of(name)}" for name in unset]
        if self._running is None:
            done.append("this applies from the next `weavemesh up`")
        elif any(name in names for name in changed_options(last, wanted=upcoming)):
            done.append("to apply this, run `weavemesh stop` and `weavemesh up`")
        return sentences(done, notes=[*notes, *self._lapsing()])

    def _check(self, wanted: Options, upcoming: Options, last: Options) -> list[str]:
        """Raise UserError if the agent could not start with the `upcoming` options, or else return warnings."""
        state_dir, environment = self._state_dir, self._environment
        config = check(upcoming, state_dir=state_dir, run_dir=self._run_dir, environment=environment)
        unusable_options.refuse_new(wanted, state_dir=state_dir, knows_ranges=True)
        if wanted.datapath == "kernel" and not asyncio.run(kernel_has_wireguard()):
            raise UserError("this kernel has no WireGuard", remedy="keep the default --datapath")
        changed = changed_options(last, wanted=upcoming) if (state_dir / RING_FILE).exists() else []
        if "ipalloc_range" in changed or "ipalloc_range6" in changed:
            remedy = "to join or create a mesh with another range, run `weavemesh reset` first"
            raise UserError("the range of an existing mesh cannot change", remedy=remedy, exit_status=2)
        if "secret_file" in changed or "force_weak_secret" in changed:
            ClusterSecret.load(config.secret_file, environment=environment, force=config.force_weak_secret)
        if config.proxy and ("proxy" in changed or "proxy_password_file" in changed):
            config.proxy.password(environment)
        return [*ineffective_option_warnings(config), *risky_changes.warnings(last, upcoming, state_dir=state_dir)]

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

    def _lapsing(self) -> list[str]:
        is_manual = self._running and self._service is None
        return kept.lapse_notes(self._state_dir, run_dir=self._run_dir) if is_manual else []
