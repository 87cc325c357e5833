"""What `weavemesh up` knows of one start, and the configuration that follows from its options."""

import asyncio
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from weavemesh.access.admin.trust import TrustFiles
from weavemesh.agent.systemd_service import Service
from weavemesh.api.client import STARTING_S
from weavemesh.api.start_deadline import SLOW_START_S_MAX, StartDeadline
from weavemesh.base.formatting import duration
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.cli.shared import planning, risky_changes, unusable_options
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.render import print_note
from weavemesh.config import stored
from weavemesh.config.agent_config import AgentConfig, Launch, ineffective_option_warnings
from weavemesh.config.last_start import last_options
from weavemesh.config.options import Options
from weavemesh.config.proxy import PASSWORD_VARIABLE
from weavemesh.config.resolution import STORED, Source, Sources, well_formed
from weavemesh.config.start_checks import PlannedStart, raise_first
from weavemesh.credentials.cluster_secret import ENVIRONMENT
from weavemesh.linux.wireguard.datapath import data_path_change


@dataclass
class Start:
    """The options that control `weavemesh up` itself, as opposed to the agent."""

    cli: Invocation
    given_state_dir: str | None
    no_resume: bool
    wait_s: float | None
    """The value of --wait, or None if it was not given."""
    is_first: bool = False
    """True if the host had no address ring before this command."""

    @property
    def state_dir(self) -> Path:
        return self.cli.state_dir(self.given_state_dir)

    def deadline(self, *, answer_s: float = STARTING_S) -> StartDeadline:
        note = f"the agent is still starting; waiting up to {duration(SLOW_START_S_MAX)} for it"
        return StartDeadline(self.wait_s, answer_s=answer_s, on_extension=lambda: print_note(note))

    def stored(self, *, is_service: bool = False) -> Sources:
        return stored.read(self.state_dir, resume=not self.no_resume, is_service=is_service)

    def plan(self, sources: Sources, service: Service | None, *, given: Options) -> PlannedStart:
        """Return the start with these stored sources and the `given` options, through `service` if there is one."""
        planned = planning.next_start(sources, service, state_dir=self.state_dir, run_dir=self.cli.run_dir)
        if service is None:
            return planned.with_arguments(given)
        return planned.with_sources(planned.sources.with_request(given))

    def configure(self, planned: PlannedStart, *, arguments: Options) -> AgentConfig:
        """Return the agent's configuration, and print what the operator should know about it.

        `arguments` are on the command line of the agent's process. Raises UserError if an option is invalid.
        """
        sources = planned.sources
        is_named = self.given_state_dir or sources.variables.get("WEAVEMESH_STATE_DIR")
        config = replace(
            planned.config(),
            is_state_dir_kept=planned.state_dir != DEFAULT_STATE_DIR and not is_named,
            launch=_launch(planned, arguments=arguments),
        )
        for note in _notes(planned, config):
            print_note(note)
        return config

    def prepare(self, planned: PlannedStart) -> AgentConfig:
        """Like `configure`, but also check that the cluster secret and any proxy password can be loaded."""
        config = self.configure(planned, arguments=planned.sources.arguments)
        raise_first(planned.hidden_files() or planned.unusable_files())
        if config.datapath != "auto" and (note := asyncio.run(data_path_change(config.interface, config.datapath))):
            print_note(note)
        return config


def _launch(planned: PlannedStart, *, arguments: Options) -> Launch:
    sources, file = planned.sources, well_formed(planned.sources.file)
    # The service's targets are added to those of the file. Any others replace them.
    replacing = (Source.SERVICE,) if sources.is_service else (Source.ARGUMENT, Source.VARIABLE)
    return Launch(
        is_service=sources.is_service,
        arguments=arguments,
        variables=well_formed(sources.variables),
        file=file,
        file_targets=() if planned.resolved.source("targets") in replacing else file.targets or (),
        secret_variables=tuple(name for name in (ENVIRONMENT, PASSWORD_VARIABLE) if sources.variables.get(name)),
    )


def _notes(planned: PlannedStart, config: AgentConfig) -> Iterator[str]:
    if config.is_state_dir_kept:
        yield f"using the state directory of the last start, {config.state_dir}"
    if words := planned.resolved.options_from(*STORED).arguments():
        yield f"using the stored options {shlex.join(words)}"
    if words := stored.unstored(planned.sources).arguments():
        yield f"not given again, so no longer in effect: {shlex.join(words)}"
    yield from ineffective_option_warnings(config)
    yield from risky_changes.warnings(last_options(config.state_dir), config.options, state_dir=config.state_dir)
    for error in unusable_options.unusable(config, knows_ranges=unusable_options.is_range_certain(planned)):
        yield f"warning: {error}"
    if config.policy_from:
        yield "warning: --policy-from is no longer supported; `weavemesh status` says what to do"
    if config.admin and TrustFiles.of(config).read().has_retired(config.admin):
        yield "warning: --admin has no effect, because `weavemesh admin` has retired that key on this host"
