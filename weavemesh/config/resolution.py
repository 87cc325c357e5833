"""Decides which value each option has at a start of the agent, and where it comes from. This module does no I/O.

`up`, `set`, `stop` and the agent all describe a start as `Sources`, so they agree on what it will use. A command reads
the stored sources, adds its own and those of the service with `sources_of_start`, and merges them with `resolve`.
`weavemesh.config.start_checks` validates the result.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.config.agent_config import DEFAULT_PORT, parse_target
from weavemesh.config.options import KEPT, LastStart, Options, environment_options, variable
from weavemesh.credentials.cluster_secret import ENVIRONMENT as SECRET_VARIABLE

_SWALLOWED_VARIABLE: Final = re.compile(r"(?is)[\s;].*WEAVEMESH_.*|[\s;]*WEAVEMESH_\w+\s*=.*")
"""Matches the rest of a value that has run into the next assignment, which may be that of the secret."""


class Source(StrEnum):
    """The origin of a value, in order of precedence. `weavemesh set --json` prints these names."""

    COMMAND_LINE = "command line"
    VARIABLE = "variable"
    SERVICE = "service"
    OPTIONS_FILE = "options file"
    REQUEST = "request"
    KEPT = "kept"
    INVITATION = "invitation"
    DEFAULT = "default"


class Sources(Struct, frozen=True, kw_only=True):
    """Everything from which one start takes its options, in order of precedence."""

    command_line: Options = Options()
    environment: Mapping[str, str] = {}
    service_command: Options = Options()
    service_environment: Mapping[str, str] = {}
    """The variables of the unit and of its environment files, which usually include the options file."""
    file: Mapping[str, str] = {}
    """The variables of the options file."""
    uses_file: bool = False
    """True if the file applies even where no service passes its variables on."""
    request: Options = Options()
    """What `weavemesh up` hands to the service. Its targets are added to the service's own."""
    last: LastStart | None = None
    """None if nothing is kept, as before the first start and with `--no-resume`."""
    invited: Options = Options()
    unset: Collection[str] = ()
    """Options that are about to be removed from the file, and from the kept and invited options."""

    def __repr__(self) -> str:
        return "Sources(redacted)"

    @property
    def agent_environment(self) -> dict[str, str]:
        """The variables in which the agent may find the cluster secret and the proxy password."""
        return {**self.service_environment, **self.environment}

    def with_file(self, variables: Mapping[str, str]) -> "Sources":
        """Return these sources as they would be if the options file applied, and held `variables`."""
        return replace(self, file=variables, uses_file=True)


class ServiceUnit(Struct, frozen=True, kw_only=True):
    """The arguments and the variables with which a service runs the agent."""

    command: Options
    environment: Mapping[str, str]

    def __repr__(self) -> str:
        return "ServiceUnit(redacted)"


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
    def carried_over(self) -> Options:
        """The options that come from an earlier start, or from the invitation."""
        return self.options_from(Source.KEPT, Source.INVITATION)

    @property
    def written(self) -> Options:
        """The options that are not carried over."""
        return self.options.without(self.carried_over.given())


def sources_of_start(
    stored: Sources, *, given: Options, environment: Mapping[str, str], unit: ServiceUnit | None
) -> Sources:
    """Return the sources of the start that a command with the `given` options and this `environment` brings about.

    Without a service, the agent inherits both from the command. A service inherits neither. It is handed only options
    that the agent keeps, because it would lose any others at the next boot.
    """
    if unit is None:
        return replace(stored, command_line=given, environment=environment)
    return replace(stored, service_command=unit.command, service_environment=unit.environment, request=given.only(KEPT))


def resolve(sources: Sources) -> Resolved:
    """Return the value and the source of each option that is set. Wrong values are returned too, and never raise."""
    settings: dict[str, Setting] = {}

    def add(layer: Iterator[tuple[str, Setting]]) -> None:
        for name, setting in layer:
            settings.setdefault(name, setting)

    # A secret in a variable replaces a stored path, but conflicts with a path that is given for this start.
    replaced = {"secret_file"} if SECRET_VARIABLE in sources.agent_environment else set()

    add(_of_options(sources.command_line, Source.COMMAND_LINE))
    add(_of_variables(sources.environment, Source.VARIABLE))
    add(_of_options(sources.service_command, Source.SERVICE))
    add(_of_service_environment(sources))
    if sources.uses_file:
        add(_of_variables(sources.file, Source.OPTIONS_FILE, without={*replaced, *sources.unset}))
    add(_of_options(sources.request, Source.REQUEST))
    if sources.request.targets:
        targets = (*(Resolved(settings).options.targets or ()), *sources.request.targets)
        if settings["targets"].fault is None:
            settings["targets"] = replace(settings["targets"], value=tuple(dict.fromkeys(targets)))
    kept = _kept(sources.last, written=Resolved(settings).options, without={*replaced, *sources.unset})
    add(_of_options(kept, Source.KEPT))
    add(_of_options(sources.invited.without(sources.unset), Source.INVITATION))
    return Resolved({name: settings[name] for name in Options.__struct_fields__ if name in settings})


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


def _of_service_environment(sources: Sources) -> Iterator[tuple[str, Setting]]:
    """Yield the service's variables. Those that it has from the options file are attributed to that file."""
    for name, setting in _of_variables(sources.service_environment, Source.SERVICE):
        if sources.file.get(variable(name)) != sources.service_environment[variable(name)]:
            yield name, setting
        elif name not in sources.unset:
            yield name, replace(setting, source=Source.OPTIONS_FILE)


def _kept(last: LastStart | None, *, written: Options, without: Collection[str]) -> Options:
    """Return the options that carry over from the agent's previous run, except those in `written`."""
    if last is None:
        return Options()
    earlier = last.succeeded
    if earlier is None and last.options.targets and not written.targets:
        # No start has succeeded yet, but the last one was told to join other hosts. Reuse its options anyway, or this
        # host would create a second mesh.
        earlier = last.options
    earlier = earlier or Options()
    names = KEPT.difference(written.given(), without, last.unset or ())
    if earlier.proxy == "none":
        names -= {"proxy"}
    port = earlier.port or str(DEFAULT_PORT)
    if earlier.targets and "port" not in names and (written.port or str(DEFAULT_PORT)) != port:
        # A host given without a port is contacted on our own port number, which is now changing. Make the old port
        # explicit, because the remote host still uses it. An invalid host is reported by the checks.
        with suppress(UserError, ValueError):
            targets = tuple(parse_target(text, default_port=int(port)) for text in earlier.targets)
            earlier = replace(earlier, targets=targets)
    return earlier.only(names)
