"""Reports now what would stop the agent's next start, which may be a reboot when nobody is watching."""

import asyncio
import errno
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from weavemesh.agent import systemd_service
from weavemesh.base import service
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.config import codes, emptied_file, options_file, variables
from weavemesh.config.agent_config import InvalidOption, Launch, changed_options
from weavemesh.config.options import LastStart, Options, merge, variable
from weavemesh.config.resolution import Sources, well_formed
from weavemesh.config.start_checks import MeshRanges, Obstacle, PlannedStart
from weavemesh.config.stored_sources import stored_sources
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.codes import SECRET_UNUSABLE
from weavemesh.linux.codes import INTERFACE_TAKEN
from weavemesh.linux.wireguard import datapath
from weavemesh.mesh.host import Host

UNIT_INTERVAL_S: Final = 30.0
"""Interval at which the unit is read again. That starts a process, so it is not done for each status."""


class NextStartCheck(service.Service):
    """Checks the options, the secret and the proxy password of the next start, and watches the options file."""

    def __init__(self, host: Host) -> None:
        self._config, self._mesh, self._readiness = host.config, host.mesh, host.readiness
        self._unknown_variables = tuple(variables.problems(os.environ, ignored=options_file.variables()))
        self._service: systemd_service.Service | None = None
        self._inherited: dict[str, str] = {}
        """The variables of this process that neither its unit nor a readable file explains. They are taken to last."""
        self._is_remembered = False

    async def open(self) -> None:
        if (launch := self._config.launch) is None:
            return
        # The values of these variables have worked, and are gone from this process. Any valid value stands in for them.
        self._inherited = dict.fromkeys(launch.secret_variables, ClusterSecret.generate().text())
        if launch.is_service:
            await self._read_unit()
            self._inherited |= launch.variables.variables()
            explained = self._service.environment if self._service else {}
            self._inherited = {name: value for name, value in self._inherited.items() if name not in explained}

    async def run(self) -> None:
        while self._config.launch is not None:
            await asyncio.sleep(UNIT_INTERVAL_S)
            if self._service is not None:
                await self._read_unit()
            if self._readiness.ready and not self._is_remembered:
                await self.serving()

    async def serving(self) -> None:
        if self._config.launch is None:
            return
        in_effect = self._config.options.given()
        stored = self._config.options_file or Options()
        used = stored.only([name for name, value in stored.given().items() if in_effect.get(name) == value])
        # On a full disk, `run` tries again.
        with suppress(UserError):
            await asyncio.to_thread(emptied_file.remember, self._config.state_dir, used)
            self._is_remembered = True

    async def problems(self) -> Iterable[Problem]:
        if (launch := self._config.launch) is None:
            return self._unknown_variables
        targets = tuple(view.target for view in self._mesh.core.targets())
        running = replace(self._config.options, targets=targets or None)
        fatal = await self._fatal_problems(launch)
        emptied = await asyncio.to_thread(emptied_file.problem, self._config.state_dir)
        of_file = await asyncio.to_thread(self._file_problems, running)
        if fatal:
            # The remedy of a change is a restart, which would now fail. The code cannot declare this cause, because
            # `options-invalid` also reports harmless lines.
            of_file = [problem for problem in of_file if problem.code != codes.OPTIONS_CHANGED.name]
        return [*fatal, *filter(None, [emptied]), *of_file, *self._unknown_variables]

    async def _read_unit(self) -> None:
        found = await asyncio.to_thread(systemd_service.own_service, os.environ, run_dir=self._config.run_dir)
        self._service = found or self._service

    def _file_problems(self, running: Options) -> list[Problem]:
        is_marked = options_file.agent() == self._config.run_dir
        at_start = self._config.options_file or (Options() if is_marked else None)
        # A file that is not text stops the next start, and is reported as that.
        try:
            now = well_formed(options_file.read(options_file.PATH))
        except UserError:
            return []
        if not options_file.problems(at_start, running=running):
            return []
        # A line that spells out the value in effect, such as a default, needs no restart.
        unchanged = now.without(changed_options(running, wanted=now))
        return options_file.problems(at_start, running=merge(unchanged, running))

    async def _fatal_problems(self, launch: Launch) -> list[Problem]:
        config = self._config
        try:
            start = await asyncio.to_thread(self._plan, launch)
        except UserError as error:
            return [_problem(error)]
        errors = await asyncio.to_thread(self._service.obstacles) if self._service else []
        # Until the agent is ready, the host may not be a member, and its ranges can still change.
        ranges = MeshRanges(config.ipalloc_range, str(config.ipalloc_range6 or "")) if self._readiness.ready else None
        obstacles = await asyncio.to_thread(start.obstacles, ranges)
        if not obstacles:
            obstacles = await self._host_obstacles(start)
        return [
            *map(_problem, errors),
            *(
                _problem(obstacle.error, subject=variable(obstacle.option))
                for obstacle in obstacles
                if not self._is_reported_elsewhere(obstacle)
            ),
        ]

    async def _host_obstacles(self, start: PlannedStart) -> list[Obstacle]:
        """Return an obstacle if this host cannot provide a new port or a new tunnel device."""
        now, wanted, errors = self._config, start.partial_config, []
        if wanted.port != now.port and _is_taken(wanted.port):
            errors.append(InvalidOption("port", f"port {wanted.port} is in use", remedy="free it"))
        for name in ("datapath", "interface"):
            if getattr(wanted, name) != getattr(now, name) and name in start.resolved.settings:
                try:
                    await datapath.choose(wanted.interface, wanted.datapath)
                except UserError as error:
                    option = "interface" if error.problem.code == INTERFACE_TAKEN.name else name
                    errors.append(InvalidOption(option, error.sentence, remedy="correct that"))
                break
        return [start.blame(error) for error in errors]

    def _is_reported_elsewhere(self, obstacle: Obstacle) -> bool:
        """Return whether the obstacle is the secret file that the agent follows, which has a problem of its own."""
        problem = self._mesh.secrets.problem
        return obstacle.path is not None and obstacle.path == self._mesh.secrets.file and problem is not None

    def _plan(self, launch: Launch) -> PlannedStart:
        # The operator may have mounted more into a container. Reading the files there shows what it can see.
        sandbox = self._service.sandbox if self._service and not systemd_service.is_container(os.environ) else None
        config = self._config
        return PlannedStart(self._sources(launch), state_dir=config.state_dir, run_dir=config.run_dir, sandbox=sandbox)

    def _sources(self, launch: Launch) -> Sources:
        config = self._config
        sources = stored_sources(state_dir=config.state_dir, run_dir=config.run_dir)
        if sources.last is not None and not sources.last.was_ready:
            sources = replace(sources, last=LastStart(options=config.options))
        if launch.is_service:
            environment = self._service.environment_with(sources.file) if self._service else {}
            return replace(sources, service_command=launch.arguments, service_environment=self._inherited | environment)
        # Nobody knows the next command line. Whoever needs a variable or this option for the secret will give it again.
        given = (launch.arguments, launch.variables)
        accepts_weak = Options(force_weak_secret=any(options.force_weak_secret for options in given) or None)
        return replace(sources, command_line=accepts_weak, environment=self._inherited)


def _is_taken(port: int) -> bool:
    """Return whether another socket is bound to this TCP or UDP port."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            # Connections that linger after their listener has closed are no obstacle.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            try:
                probe.bind(("0.0.0.0", port))
            except OSError as error:
                return error.errno == errno.EADDRINUSE
    return False


def _problem(error: UserError, *, subject: str = "") -> Problem:
    sentence = f"the agent's next start would fail: {error.sentence}"
    if error.problem.code == SECRET_UNUSABLE.name:
        return SECRET_UNUSABLE(sentence, remedy=error.remedy, subject=subject)
    return codes.OPTIONS_INVALID(sentence, remedy=error.remedy, subject=subject)
