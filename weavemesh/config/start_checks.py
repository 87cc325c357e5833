"""Finds what would stop a start with the resolved options, and names the source of each wrong value."""

import os
import shlex
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final, Self

from msgspec import Struct
from msgspec.structs import replace

from ipam_crdt import SnapshotCorrupt, SnapshotTooNew
from ipam_crdt.snapshot import read_snapshot
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.pasted_secrets import redacted
from weavemesh.base.state_directory import SealBroken, read_file
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig, InvalidOption, check
from weavemesh.config.options import Options, flag_of, merge, variable
from weavemesh.config.proxy import PASSWORD_VARIABLE
from weavemesh.config.resolution import STORED, Resolved, Source, Sources, resolve
from weavemesh.config.sandbox import Sandbox
from weavemesh.credentials.cluster_secret import ENVIRONMENT as SECRET_VARIABLE
from weavemesh.credentials.cluster_secret import RESTORE_REMEDY, ClusterSecret

_DEPEND_ON_RANGE: Final = ("ipalloc_default_subnet", "route", "node_network")
"""Options that are valid only in relation to the range, and cannot be judged while the range is wrong."""
_CHANGED_BY_SET: Final = (*STORED, Source.DEFAULT)


class MeshRanges(Struct, frozen=True):
    """The ranges of the mesh of which this host is a member. They cannot change."""

    ipv4: IPv4Network
    ipv6: str | None
    """The chosen IPv6 range. It is empty if the mesh derives its own, and None if this host has not stored it yet."""

    @classmethod
    def stored(cls, state_dir: Path) -> Self | None:
        """Return the ranges in the state directory, or None if it has no usable address ring."""
        with suppress(UserError, SealBroken, SnapshotCorrupt, SnapshotTooNew):
            ring = read_snapshot(read_file(state_dir, state_files.RING) or b"").ring
            ipv6 = read_file(state_dir, state_files.IPV6_RANGE)
            return cls(ring.universe.network(), None if ipv6 is None else ipv6.decode())
        return None


class Obstacle(Struct, frozen=True):
    """Something that stops a start."""

    option: str
    """Name of the option that it concerns."""
    reason: str
    """What is wrong, in words that do not depend on the source of the value."""
    error: UserError
    path: Path | None = None
    """The secret file, if the obstacle is that it cannot be loaded."""


class PlannedStart:
    """One start of the agent, with its options and their checks. Nothing is changed."""

    def __init__(self, sources: Sources, *, state_dir: Path, run_dir: Path, sandbox: Sandbox | None = None) -> None:
        """`sandbox` is that of the service, if one will run the agent."""
        self.sources, self.state_dir, self.run_dir, self.sandbox = sources, state_dir, run_dir, sandbox
        self.resolved: Resolved = resolve(sources)
        self._environment = sources.variables
        self._worked = Options() if sources.last.is_new else merge(sources.last.kept, sources.last.options)
        self._invalid: dict[str, InvalidOption] = {}
        self.partial_config = self._check_values()
        """The configuration in which each option with an invalid value has its default."""

    def with_sources(self, sources: Sources) -> "PlannedStart":
        return PlannedStart(sources, state_dir=self.state_dir, run_dir=self.run_dir, sandbox=self.sandbox)

    def with_arguments(self, arguments: Options) -> "PlannedStart":
        return self.with_sources(replace(self.sources, arguments=arguments))

    def config(self) -> AgentConfig:
        """Return the agent's configuration. Raises UserError for the first invalid value."""
        raise_first(self.invalid_values())
        return replace(self.partial_config, written=self.resolved.written, kept=self.resolved.kept)

    def obstacles(self, ranges: MeshRanges | None) -> list[Obstacle]:
        """Return all that would stop this start. `ranges` is None on a new host, which needs no secret yet."""
        conflicts = self.range_conflicts(ranges)
        invalid = [
            obstacle
            for obstacle in self.invalid_values(ranges)
            if not (conflicts and obstacle.option in _DEPEND_ON_RANGE)
        ]
        return [*conflicts, *invalid, *(self.hidden_files() or (self._lost_files() if ranges else ()))]

    def invalid_values(self, ranges: MeshRanges | None = None) -> list[Obstacle]:
        return [self.blame(error, ranges) for error in self._invalid.values()]

    def range_conflicts(self, ranges: MeshRanges | None) -> list[Obstacle]:
        """Return an obstacle for each range that differs from that of the mesh."""
        if ranges is None:
            return []
        has_and_wants = {
            "ipalloc_range": (str(ranges.ipv4), str(self.partial_config.ipalloc_range)),
            "ipalloc_range6": (ranges.ipv6, str(self.partial_config.ipalloc_range6 or "")),
        }
        conflicts = []
        for name, (has, wants) in has_and_wants.items():
            if has not in (None, wants) and name not in self._invalid:
                reason = (
                    f"the range of an existing mesh cannot change from {has or 'its own'} to {wants or 'the default'}"
                )
                remedy = f"give it the value {has}" if has else "remove it"
                if self.resolved.source(name) in _CHANGED_BY_SET:
                    remedy = f"run `{self._repair(name, ranges)}`"
                sentence = f"{self._place(name)}: {reason}"
                conflicts.append(Obstacle(name, reason, UserError(sentence, remedy=remedy, exit_status=2)))
        return conflicts

    def hidden_files(self) -> list[Obstacle]:
        """Return an obstacle for each file that the agent needs, but the service's sandbox hides."""
        obstacles = []
        for name, path in self._needed_files():
            if self.sandbox and (directory := self.sandbox.hides(path)):
                reason = f"the service cannot read {path}, because its sandbox hides {directory}"
                remedy = f"move the file to {options_file.PATH.parent}, and give that path"
                obstacles.append(self.blame(InvalidOption(name, reason, remedy=remedy)))
        return obstacles

    def unusable_files(self) -> list[Obstacle]:
        """Return an obstacle each if the cluster secret or the proxy password cannot be loaded."""
        config, errors = self.partial_config, {}
        try:
            if self._invalid.keys().isdisjoint(("secret_file", "force_weak_secret")):
                environment = dict(self._environment)
                ClusterSecret.load(config.secret_file, environment=environment, force=config.force_weak_secret)
        except UserError as error:
            errors["secret_file"] = error
        try:
            if config.proxy is not None and "proxy_password_file" not in self._invalid:
                config.proxy.password(dict(self._environment))
        except UserError as error:
            errors["proxy_password_file"] = error
        paths = {} if SECRET_VARIABLE in self._environment else {"secret_file": config.secret_file}
        return [Obstacle(name, failure.sentence, failure, paths.get(name)) for name, failure in errors.items()]

    def _lost_files(self) -> list[Obstacle]:
        """Return the unusable files of a member, with remedies that keep it in its mesh."""
        obstacles = self.unusable_files()
        for obstacle in obstacles:
            name, remedy = obstacle.option, obstacle.error.remedy
            is_changed = getattr(self.resolved.options, name) != getattr(self._worked, name)
            if is_changed and not self.sources.last.is_new and self.resolved.source(name) is Source.OPTIONS_FILE:
                remedy = f"correct {self._place(name)}, or run `{self._repair(name)}`"
            elif obstacle.path is not None and not os.path.lexists(obstacle.path):
                remedy = RESTORE_REMEDY
            obstacle.error.problem = replace(obstacle.error.problem, remedy=remedy)
        return obstacles

    def _check_values(self) -> AgentConfig:
        """Record each invalid value, and return the configuration in which these options have their defaults."""
        for name, setting in self.resolved.settings.items():
            if setting.fault is not None:
                self._invalid[name] = InvalidOption(name, setting.fault, remedy="correct it")
        options = self.resolved.options
        while True:
            if "ipalloc_range" in self._invalid:
                options = options.without(_DEPEND_ON_RANGE)
            try:
                return check(options, state_dir=self.state_dir, run_dir=self.run_dir, environment=self._environment)
            except InvalidOption as error:
                assert error.option in options.given(), "all defaults are valid"
                self._invalid[error.option] = error
                options = options.without([error.option])

    def _needed_files(self) -> Iterator[tuple[str, Path]]:
        if SECRET_VARIABLE not in self._environment:
            yield "secret_file", self.partial_config.secret_file
        proxy = self.partial_config.proxy
        if proxy and proxy.user and not self._environment.get(PASSWORD_VARIABLE):
            yield "proxy_password_file", proxy.password_file
        elif path := self.sources.arguments.proxy_password_file:
            yield "proxy_password_file", Path(path)

    def blame(self, error: InvalidOption, ranges: MeshRanges | None = None) -> Obstacle:
        """Return the obstacle that names the source of a wrong value, and how to repair it there."""
        name, source = error.option, self.resolved.source(error.option)
        if source in (Source.ARGUMENT, Source.DEFAULT):
            return Obstacle(name, error.reason, error)
        remedy = error.remedy
        if source in _CHANGED_BY_SET:
            remedy += f", or run `{self._repair(name, ranges)}`"
        sentence = redacted(f"{self._place(name)}: {error.reason}")
        return Obstacle(name, error.reason, UserError(sentence, remedy=remedy, exit_status=2))

    def _place(self, name: str) -> str:
        """Return the words that tell the user where the option is set."""
        flag = "HOST" if name == "targets" else flag_of(name)
        return {
            Source.VARIABLE: f"the variable {variable(name)}",
            Source.SERVICE: f"{flag} or {variable(name)} in the service's unit",
            Source.OPTIONS_FILE: f"{variable(name)} in {options_file.PATH}",
            Source.KEPT: f"{flag} (kept from the last start)",
            Source.INVITATION: f"{flag} (kept from the invitation)",
            Source.DEFAULT: f"{flag} (not set)",
        }.get(self.resolved.source(name), flag)

    def _repair(self, name: str, ranges: MeshRanges | None = None) -> str:
        """Return the command that gives an option the value with which the agent last ran.

        Removing the option is not enough: that also removes its kept value, such as the port or the range.
        """
        good = self._worked
        if ranges is not None:
            good = replace(good, ipalloc_range=str(ranges.ipv4), ipalloc_range6=ranges.ipv6 or None)
        if getattr(good, name) in (None, False, getattr(self.resolved.options, name)):
            return f"weavemesh set --unset {flag_of(name)[2:]}"
        return f"weavemesh set {shlex.join(good.only([name]).set_arguments())}"


def raise_first(obstacles: list[Obstacle]) -> None:
    if obstacles:
        raise obstacles[0].error
