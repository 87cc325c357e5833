"""Decides which value each option has at a start of the agent, and where it comes from. This module does no I/O.

An argument or a variable wins for this start. Otherwise what is stored applies. `up`, `set`, `stop` and the agent all
describe a start as `Sources`, so they agree on what it will use. `weavemesh.config.start_checks` validates the result.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from enum import StrEnum
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.config.agent_config import DEFAULT_PORT, parse_target
from weavemesh.config.last_start import LastStart
from weavemesh.config.options import KEPT, TYPES, Options, environment_options, merge, variable
from weavemesh.credentials.cluster_secret import ENVIRONMENT as SECRET_VARIABLE

_SWALLOWED_VARIABLE: Final = re.compile(r"(?is)[\s;].*WEAVEMESH_.*|[\s;]*WEAVEMESH_\w+\s*=.*")
"""Matches the rest of a value that has run into the next assignment, which may be that of the secret."""


class Source(StrEnum):
    """The origin of a value. `weavemesh set --json` prints these names."""

    ARGUMENT = "argument"
    VARIABLE = "variable"
    SERVICE = "service"
    """An argument or a variable in the service's unit."""
    OPTIONS_FILE = "options file"
    KEPT = "kept"
    INVITATION = "invitation"
    """Kept, because it was given with an invitation."""
    DEFAULT = "default"


STORED: Final = (Source.OPTIONS_FILE, Source.KEPT, Source.INVITATION)


class Sources(Struct, frozen=True, kw_only=True):
    """Everything from which one start takes its options, in order of precedence."""

    arguments: Options = Options()
    variables: Mapping[str, str] = {}
    """The agent's environment, in which it may also find the cluster secret and the proxy password."""
    file: Mapping[str, str] = {}
    """The variables of the options file."""
    last: LastStart = LastStart()
    is_service: bool = False
    """True if the `variables` are those of the service's unit."""

    def __repr__(self) -> str:
        return "Sources(redacted)"

    def of_service(self, *, command: Options, environment: Mapping[str, str]) -> "Sources":
        """Return the sources of a service that has these options on its command line, and this environment."""
        # systemd passes the options file on as variables.
        from_file = {name for name in map(variable, TYPES) if self.file.get(name) == environment.get(name)}
        own = {name: value for name, value in environment.items() if name not in from_file}
        return replace(self, variables=own | command.variables(), is_service=True)

    def with_request(self, request: Options) -> "Sources":
        """Return the sources of a service that `weavemesh up` starts with the arguments in `request`.

        Only arguments that will also apply at the next boot are passed on. Targets are added to the service's own.
        """
        own = resolve(self).written
        targets = tuple(dict.fromkeys((*(own.targets or ()), *request.targets))) if request.targets else None
        return replace(self, arguments=merge(Options(targets=targets), request.only(KEPT).without(own.given())))


class Setting(Struct, frozen=True):
    """The value of an option that is set, as the user wrote it."""

    value: str | bool | tuple[str, ...]
    source: Source
    fault: str | None = None
    """Why the text of a variable is no value of the option's type, or None if it is one."""

    @property
    def text(self) -> str:
        """The value as it is written in a variable."""
        if isinstance(self.value, bool):
            return "yes" if self.value else "no"
        return self.value if isinstance(self.value, str) else " ".join(self.value)


class Resolved(Struct, frozen=True):
    """The options of one start. Those that are absent from `settings` have their default."""

    settings: Mapping[str, Setting]

    def source(self, name: str) -> Source:
        return self.settings[name].source if name in self.settings else Source.DEFAULT

    def options_from(self, *sources: Source) -> Options:
        """Return the well-formed options whose value comes from one of `sources`."""
        values = {
            name: setting.value
            for name, setting in self.settings.items()
            if setting.source in sources and setting.fault is None
        }
        return msgspec.convert(values, Options)

    @property
    def options(self) -> Options:
        return self.options_from(*Source)

    @property
    def kept(self) -> Options:
        return self.options_from(Source.KEPT, Source.INVITATION)

    @property
    def written(self) -> Options:
        """The options that the operator has written on the command line, in a variable or in the file."""
        return self.options.without(self.kept.given())


def resolve(sources: Sources) -> Resolved:
    """Return the value and the source of each option that is set. Wrong values are returned too, and never raise."""
    # A secret in a variable replaces a stored path, but conflicts with a path that is given beside it.
    replaced = ["secret_file"] if SECRET_VARIABLE in sources.variables else []
    replaced_in_file = [] if SECRET_VARIABLE in sources.file else replaced
    settings = dict(_of_variables(sources.file, Source.OPTIONS_FILE, without=replaced_in_file))
    settings.update(_of_variables(sources.variables, Source.SERVICE if sources.is_service else Source.VARIABLE))
    settings.update(_of_options(sources.arguments, Source.ARGUMENT))

    last, written = sources.last, Resolved(settings).options
    if last.is_new and written.targets:
        # The operator chooses anew which mesh to join.
        last = last.keeping(Options())
    if written.port and written.port != (last.kept.port or str(DEFAULT_PORT)):
        last = last.with_explicit_ports()
    if written.targets and settings["targets"].source is Source.OPTIONS_FILE:
        settings["targets"] = Setting(_with_changed_targets(written, last), Source.OPTIONS_FILE)
    for name, value in last.kept.without(replaced).given().items():
        settings.setdefault(name, Setting(value, Source.KEPT if name in KEPT else Source.INVITATION))
    return Resolved({name: settings[name] for name in TYPES if name in settings and settings[name].value != ()})


def well_formed(variables: Mapping[str, str]) -> Options:
    """Return the options that these variables set, without those whose text is malformed."""
    return Resolved(dict(_of_variables(variables, Source.VARIABLE))).options


def _of_options(options: Options, source: Source) -> Iterator[tuple[str, Setting]]:
    return ((name, Setting(value, source)) for name, value in options.given().items())


def _of_variables(
    variables: Mapping[str, str], source: Source, *, without: Collection[str] = ()
) -> Iterator[tuple[str, Setting]]:
    for name in Options.__struct_fields__:
        text = variables.get(variable(name), "").strip()
        if not text or name in without:
            continue
        if _SWALLOWED_VARIABLE.search(text) and "=" in text:
            fault = "the value includes another variable, so a quote or a line break is missing"
            yield name, Setting(_SWALLOWED_VARIABLE.sub(" …", text), source, fault)
            continue
        try:
            yield from _of_options(environment_options({variable(name): text}), source)
        except UserError:
            yield name, Setting(text, source, f"{text!r} is neither yes nor no")


def _with_changed_targets(written: Options, last: LastStart) -> tuple[str, ...]:
    """Return the targets of the options file, without those that were forgotten and with those that were added."""
    last, in_file = last.with_explicit_ports(), written.targets or ()
    if last.kept.targets is None:
        return in_file
    try:
        parse = partial(parse_target, default_port=int(written.port or last.kept.port or DEFAULT_PORT))
        listed = {parse(text): text for text in in_file}
        kept, listed_before = dict.fromkeys(map(parse, last.kept.targets)), set(map(parse, last.file_targets))
    except (UserError, ValueError):
        # The checks report the wrong value.
        return in_file
    forgotten = listed_before - kept.keys()
    added = (target for target in kept if target not in listed_before and target not in listed)
    return (*(text for target, text in listed.items() if target not in forgotten), *added)
